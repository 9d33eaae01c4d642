//! Tests of the parser for `.ini` and `.properties`.

use super::*;

fn parsed(text: &str) -> (Vec<String>, Vec<String>) {
    let Parsed { entries, problems } = parse_pairs(text, Path::new("agent.ini"), |key| key == "location").unwrap();
    let entries = entries.iter().map(|e| format!("{}:{}={}", e.line, e.key, e.raw.value.describe(false)));
    (entries.collect(), problems.iter().map(ToString::to_string).collect())
}

#[test]
fn lines_are_keys_and_values() {
    let text = "\u{feff}# one\r\n; two\r\n! three\r\n\r\n[general]\r\n regionname = east \r\nempty=\r\n\
                quoted=\"a b\"\r\nsinks=a->b ; c->d\r\nlist=a;b#c\r\n[plugins]\r\nplugin/0=1\r\nbroken\r\n[ general ]\r\nx=y=z\r\n";
    let (entries, problems) = parsed(text);
    assert_eq!(
        entries,
        [
            "6:regionname=\"east\"",
            "7:empty=\"\"",
            "8:quoted=\"a b\"",
            "9:sinks=\"a->b ; c->d\"",
            "10:list=\"a;b#c\"",
            "11:plugins=a table",
            "15:x=\"y=z\"",
        ]
    );
    assert!(problems.is_empty(), "{problems:?}");
}

#[test]
fn errors_have_their_lines_and_show_no_values() {
    let (entries, problems) = parsed("a=1\nno pair\na=2\nkey=-----BEGIN KEY-----\nhush==\n");
    assert_eq!(entries, ["1:a=\"1\""]);
    assert_eq!(
        problems,
        [
            "agent.ini:2: is not of the form key=value",
            "agent.ini:3: a: duplicate key, first given on line 1",
            "agent.ini:4: contains PEM text; write it into a file, and the path of this file here",
        ]
    );
}

#[test]
fn the_name_of_a_file_decides() {
    for (name, expected) in [
        ("conf/agent.ini", true),
        ("x.properties", true),
        ("AGENT.INI", true),
        ("Agent.Properties", true),
        ("node.toml", false),
        ("node", false),
        ("ini", false),
        ("a.ini.toml", false),
    ] {
        assert_eq!(has_pairs(Path::new(name)), expected, "{name}");
    }
}

#[test]
fn ini_files_have_colons_and_continuations_but_no_escapes() {
    let (entries, problems) = parsed("[General] ; all\na: ::1\nb = x,\\\n  y\nc=C:\\users\\n\n");
    assert_eq!(entries, ["2:a=\"::1\"", "3:b=\"x,y\"", r#"5:c="C:\\users\\n""#]);
    assert!(problems.is_empty(), "{problems:?}");
}

#[test]
fn a_backslash_never_hides_the_next_key_of_an_ini_file() {
    let (_, problems) = parsed("location=C:\\data\\\nstrict=true\n");
    assert_eq!(problems.len(), 1);
    assert!(problems[0].starts_with("agent.ini:1: ends in '\\'"), "{problems:?}");
}

#[test]
fn an_ignored_key_may_have_any_value() {
    let (entries, problems) = parsed("location=Room #4\nlocation=again\n");
    assert_eq!(entries, ["1:location=\"\"", "2:location=\"\""]);
    assert!(problems.is_empty(), "{problems:?}");
}

fn properties(text: &str) -> Parsed {
    parse_pairs(text, Path::new("a.properties"), |_| false).unwrap()
}

/// Each text with the key and the value that `java.util.Properties` of OpenJDK 17 reads from it.
const AS_JAVA: &[[&str; 3]] = &[
    ["a=b", "a", "b"],
    ["  a  :  b", "a", "b"],
    ["a b c", "a", "b c"],
    ["a\t\u{c}b", "a", "b"],
    ["a", "a", ""],
    ["a = = b", "a", "= b"],
    ["a:=b", "a", "=b"],
    ["a=http\\://h\\:1", "a", "http://h:1"],
    ["a\\ b\\=c\\:d=e", "a b=c:d", "e"],
    ["a\\\\=b", "a\\", "b"],
    ["a=\\t\\n\\r\\f\\b\\z\\\\", "a", "\t\n\r\u{c}bz\\"],
    ["\\u0061=M\\u00FCller \\ud83d\\ude00", "a", "Müller 😀"],
    ["a=\\ b\\ ", "a", " b "],
    ["a=b \\# c", "a", "b # c"],
    ["a=b, \\\n    c,\\\n\td", "a", "b, c,d"],
    ["a\\\n  b=c", "ab", "c"],
    ["a=b\\\nc=d", "a", "bc=d"],
    ["a=b\\\n#c", "a", "b#c"],
    ["a=b\\\\\\\nc", "a", "b\\c"],
    ["a=b\\\n\n", "a", "b"],
    ["a=b\\", "a", "b"],
    ["a=\\u00\\\n  fc", "a", "ü"],
    ["! c \\\na=b", "a", "b"],
    ["  # c \\\n\\\n\na=b", "a", "b"],
    ["\\#a=b", "#a", "b"],
];

#[test]
fn properties_are_read_as_java_reads_them() {
    for [text, key, value] in AS_JAVA {
        let Parsed { entries, problems } = properties(text);
        let read: Vec<_> = entries.iter().map(|entry| [entry.key.as_str(), entry.raw.value.text().unwrap()]).collect();
        assert_eq!(read, [[*key, *value]], "{text:?}");
        assert!(problems.is_empty(), "{text:?}: {problems:?}");
    }
}

#[test]
fn a_bad_escape_is_reported_at_the_first_line_of_its_key() {
    for value in ["C:\\users", "\\u00f", "\\ud83d"] {
        let Parsed { problems, .. } = properties(&format!("a=b\\\n  c\n\npath=\\\n  {value}\n"));
        let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
        assert_eq!(problems, [format!("a.properties:4: path: {BAD_ESCAPE}")]);
    }
}

#[test]
fn a_comment_behind_a_value_is_left_out_of_ini_files_and_refused_in_properties() {
    let text = "port=7 # a->b\npath=/x ; old\nsinks=a->b ; c->d # old\nquoted='a #b' ; old\n";
    let (entries, problems) = parsed(text);
    assert_eq!(entries, ["1:port=\"7\"", "2:path=\"/x\"", "3:sinks=\"a->b ; c->d\"", "4:quoted=\"a #b\""]);
    assert!(problems.is_empty(), "{problems:?}");
    let problems = properties(text).problems;
    assert_eq!(problems.len(), 4);
    assert!(problems[0].to_string().starts_with("a.properties:1: port: has a comment behind its value"));
}
