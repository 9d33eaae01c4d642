//! Reads the names of devices from a text or CSV file, in the formats that people and spreadsheets produce.
//!
//! A wrong guess would issue a certificate to a heading or a row number, so an ambiguous list is an error.

mod rows;

use std::collections::HashMap;

use glocal_core::name::Label;
use glocal_fabric::plan::label_name;

use self::rows::Row;

/// Known headings of the column with the names, without spaces and punctuation, in order of precedence.
const HEADINGS: [&str; 17] = [
    "name",
    "names",
    "devicename",
    "clientname",
    "agentname",
    "agent",
    "agents",
    "device",
    "devices",
    "client",
    "clients",
    "hostname",
    "deviceid",
    "clientid",
    "cn",
    "commonname",
    "id",
];
/// Prefixes of the headings that spreadsheets generate, and of the headings of hardware identifiers.
const GENERIC_HEADINGS: [&str; 12] =
    ["column", "col", "spalte", "colonne", "columna", "colonna", "kolom", "field", "feld", "eui", "mac", "ipv"];
/// Words with which spreadsheets mark a sum or a missing value.
const PLACEHOLDER_WORDS: [&str; 8] = ["total", "sum", "na", "nan", "null", "none", "tbd", "unknown"];
/// Number of leading rows that are searched for the header. Exported reports often have a title above the header.
const HEADER_ROWS: usize = 10;
/// Advice for a mistake in one name.
const ADVICE_CORRECT_LINE: &str = "correct the line";
/// Advice if the column with the names is uncertain.
const ADVICE_NAME_COLUMN: &str =
    "pass --column with the heading of the names, or with the number of their column if there is no header";

/// The first mistake in a list.
#[derive(Debug, PartialEq, Eq)]
pub struct Mistake {
    /// Line, from 1.
    pub line: usize,
    /// Description of the mistake.
    pub text: String,
    /// Advice on how to correct the mistake.
    pub advice: &'static str,
}

/// Returns the names in the order of the list. `column` is a heading or a column number. A name may begin with
/// `prefix`, which is its tenant and region. If `prefix` is `None`, any tenant and region are stripped.
///
/// # Errors
/// The first mistake.
pub fn names(text: &str, column: Option<&str>, prefix: Option<&str>) -> Result<Vec<Label>, Mistake> {
    let rows = rows::parse(text)?;
    // Users count columns from 1.
    let given_index = column.and_then(|column| column.trim().parse::<usize>().ok()?.checked_sub(1));
    let heading = if given_index.is_some() { None } else { column };
    let header = find_header(&rows, heading, given_index.is_some())?;

    // The body follows the header. Concatenated exports repeat the header, so its repetitions are skipped.
    let body: Vec<_> = rows
        .iter()
        .filter(|row| header.is_none_or(|(header, _)| row.line > header.line && row.cells != header.cells))
        .filter(|row| !row.is_comment())
        .collect();
    let Some(first) = body.first() else {
        let line = header.map_or(1, |(header, _)| header.line);
        return Err(Mistake { line, text: "the list has no names".to_owned(), advice: "write one name in each line" });
    };
    let index = match (header, given_index) {
        (_, Some(index)) | (Some((_, index)), None) => index,
        (None, None) => guess_column(first, &body)?,
    };

    let mut lines = HashMap::new();
    let mut names = Vec::new();
    for row in &body {
        // If the very first name of a guessed column is invalid, the guess was probably wrong.
        let is_guess_unproven = header.is_none() && column.is_none() && names.is_empty();
        let advice = if is_guess_unproven { ADVICE_NAME_COLUMN } else { ADVICE_CORRECT_LINE };
        let name = name_in(row, index, prefix, advice)?;
        // Names are compared without case, because the file system of a USB stick is case-insensitive.
        if let Some(earlier) = lines.insert(name.as_str().to_ascii_lowercase(), row.line) {
            return Err(row.mistake(
                format!("'{name}' is also in line {earlier}, perhaps in other capitals"),
                ADVICE_CORRECT_LINE,
            ));
        }
        names.push(name);
    }
    Ok(names)
}

/// Returns the name in a row's column `index`, without its tenant and region. `advice` is given for an invalid
/// name.
fn name_in(row: &Row, index: usize, prefix: Option<&str>, advice: &'static str) -> Result<Label, Mistake> {
    row.check_text(index)?;
    let cell = row.cell(index);
    if PLACEHOLDER_WORDS.iter().any(|word| cell.eq_ignore_ascii_case(word)) {
        let prefix = prefix.unwrap_or("TENANT/REGION/");
        let text = format!("'{cell}' looks like a sum or a missing value; as a name, write it as {prefix}{cell}");
        return Err(row.mistake(text, ADVICE_CORRECT_LINE));
    }

    let without_prefix = match prefix {
        Some(prefix) => cell.strip_prefix(prefix),
        // The name is the third part of `<tenant>/<region>/<name>`.
        None => cell.splitn(3, '/').nth(2),
    };
    label_name(without_prefix.unwrap_or(cell)).map_err(|error| row.mistake(error.to_string(), advice))
}

/// Returns the header, and the index of the column with the names. `wanted` is the heading that the user has given.
/// `is_numbered` is true if the user has given the column's number instead.
fn find_header<'r>(
    rows: &'r [Row],
    wanted: Option<&str>,
    is_numbered: bool,
) -> Result<Option<(&'r Row, usize)>, Mistake> {
    let top = rows.get(..HEADER_ROWS).unwrap_or(rows);
    let width = top.iter().filter(|row| !row.is_comment()).map(Row::filled_count).max().unwrap_or(0);
    let mut found = None;
    let mut has_names = false;
    for row in top {
        let is_name = Label::parse(row.first()).is_ok();
        let is_surely_name = is_name && has_digit(row.first());
        let headings = headings_in(row, wanted);
        // A row that starts with a name, or a comment among the names, is no header, unless the user has named it.
        let is_in_body = is_surely_name || (has_names && row.is_comment());
        let best_heading = if wanted.is_some() || !is_in_body { headings.first() } else { None };
        let Some(&(best, index)) = best_heading else {
            // This row is a title or a name. A title is narrower than the table, or is not a valid name.
            has_names |= (is_name && row.filled_count() >= width) || (is_surely_name && found.is_some());
            continue;
        };
        if has_names && found.is_none() && wanted.is_none() && row.cell(index) == row.first() {
            let text = format!("'{}' looks like a heading, but there are names above it", row.first());
            return Err(row.mistake(text, "remove this line, or those above it"));
        }
        // The body has begun, so this row is a part of it.
        if has_names && (found.is_some() || wanted.is_none()) {
            break;
        }
        if !is_numbered && headings.get(1).is_some_and(|(second, _)| *second == best) {
            let text = format!("two columns have the heading '{}'", row.cell(index));
            return Err(row.mistake(text, "pass --column with the number of one"));
        }
        // An invalid byte may be a letter of another heading, or only a space.
        if !is_numbered {
            row.check_text(index)?;
        }
        found = Some((row, index));
        // A single word such as "Devices" may be a title above the header.
        if row.filled_count() > 1 {
            break;
        }
    }
    match (found, wanted) {
        (None, Some(wanted)) => {
            // The wanted heading may be in another encoding.
            if !wanted.is_ascii() {
                for row in top {
                    (0..row.cells.len()).try_for_each(|index| row.check_text(index))?;
                }
            }
            let line = rows.first().map_or(1, |row| row.line);
            Err(Mistake { line, text: format!("no column has the heading '{wanted}'"), advice: ADVICE_NAME_COLUMN })
        }
        _ => Ok(found),
    }
}

/// Returns the rank and the column of each cell that matches the `wanted` heading or a known heading, best rank first.
fn headings_in(row: &Row, wanted: Option<&str>) -> Vec<(usize, usize)> {
    let rank = |cell: &str| match wanted {
        Some(wanted) if normalized(cell) == normalized(wanted) => Some(0),
        Some(_) => None,
        None => HEADINGS.iter().position(|heading| *heading == normalized(cell)),
    };
    let mut found: Vec<_> =
        row.cells.iter().enumerate().filter_map(|(index, cell)| Some((rank(cell)?, index))).collect();
    found.sort_unstable();
    found
}

fn has_digit(cell: &str) -> bool {
    cell.bytes().any(|byte| byte.is_ascii_digit())
}

fn normalized(heading: &str) -> String {
    heading.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns true if the first cell of a column looks unlike those of the other rows, and so may be a heading. A cell's
/// *stem* is its leading letters, as `press` in `press-17`.
fn looks_like_heading(first: &str, rest: &[&Row], index: usize) -> bool {
    let stem = |cell: &str| {
        cell.chars().take_while(|letter| letter.is_alphabetic()).flat_map(char::to_lowercase).collect::<String>()
    };
    let is_hex =
        |cell: &str| has_digit(cell) && cell.chars().all(|letter| letter.is_ascii_hexdigit() || "-_".contains(letter));
    let others = || rest.iter().map(|row| row.cell(index));
    if others().any(|other| stem(other) == stem(first)) || is_hex(first) {
        return false;
    }
    let is_generic = GENERIC_HEADINGS.contains(&stem(first).as_str());
    // One other row is too few to show a pattern.
    if rest.len() <= 1 {
        return is_generic;
    }
    let share_stem = others().next().map(stem).is_some_and(|common| others().all(|other| stem(other) == common));
    is_generic || share_stem || others().all(is_hex)
}

/// Returns the first non-empty column. Fails if the column may contain a heading or row numbers instead of names.
fn guess_column(first: &Row, body: &[&Row]) -> Result<usize, Mistake> {
    let index = body.iter().filter_map(|row| row.cells.iter().position(|cell| !cell.is_empty())).min().unwrap_or(0);
    let is_number = |row: &&Row| row.cell(index).bytes().all(|byte| byte.is_ascii_digit());
    let rest = body.get(1..).unwrap_or_default();
    let only_first_lacks_digit = !has_digit(first.cell(index)) && rest.iter().all(|row| has_digit(row.cell(index)));

    let doubt = if first.filled_count() > 1 && rest.is_empty() {
        "the only line has several values, but each name needs a line of its own".to_owned()
    } else if !rest.is_empty() && (only_first_lacks_digit || looks_like_heading(first.cell(index), rest, index)) {
        format!("'{}' may be a heading or a name", first.cell(index))
    } else if first.filled_count() > 1 && body.iter().all(is_number) {
        "the first column has only numbers, which may be names or not".to_owned()
    } else {
        return Ok(index);
    };
    Err(first.mistake(doubt, ADVICE_NAME_COLUMN))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], column: Option<&str>) -> Result<String, Mistake> {
        let names = names(&glocal_core::text::decode(bytes).unwrap().text, column, Some("acme/plant/"))?;
        Ok(names.iter().map(Label::as_str).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn each_way_to_save_a_list_gives_the_same_names() {
        let utf16: Vec<u8> =
            "\u{feff}Name\tPlace\r\np-1\tx\r\n007\ty\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let lists: [&[u8]; 18] = [
            b"p-1\n007",
            b"\xef\xbb\xbfp-1\r\n\r\n 007 \r\n\r\n",
            b"# the presses, new\rp-1\r#p-2\racme/plant/007\r",
            b"\"p-1\"\n=\"007\"\n",
            b"'p-1',\n\xe2\x80\x9c007\xe2\x80\x9d\xc2\xa0,\n",
            b"name\np-1\nname\n'007\n",
            b"p-1;Hall 1, left\n;\n007;Hall 2, right\n",
            b";p-1;;\n;;;\n;007;;\n",
            b"id,Device Name,place\n1,p-1,\"a;b\nc\"\n2,007\n",
            b"sep=;\r\n\"No\";\"Name\"\r\n1;\"p-1\"\r\n2;\"007\"\r\n",
            b"Devices;\nExport;\n;\n#;name\n1;p-1\n2;007\n",
            b"Our presses, 2030\n\nname\np-1\n007\n",
            b"place, name\nK\xf6ln, \"p-1\"\ndevice, 007\n",
            b"p-1,x\n007,device\n",
            b"name|place\np-1|x\n007|y\n",
            b"p-1,client\n007,server\n",
            b"name,kind\np-1,device\n007,client\n# devices\n",
            &utf16,
        ];
        for list in lists {
            assert_eq!(read(list, None).as_deref(), Ok("p-1 007"), "{}", String::from_utf8_lossy(list));
        }
        assert_eq!(read(b"name;Serial no\na;p-1\nb;007\n", Some("serial No.")).as_deref(), Ok("p-1 007"));
        assert_eq!(read(b"1;p-1\n2;007\n", Some("2")).as_deref(), Ok("p-1 007"));
        assert_eq!(read(b"gateway\np-1\n", Some("1")).as_deref(), Ok("gateway p-1"));
    }

    #[test]
    fn a_mistake_has_its_line() {
        let cases = [
            ("", 1, "no names"),
            ("\nname\n\n", 2, "no names"),
            ("p-1\r\n\r\np 2\r\n", 3, "contains ' '"),
            ("p-1\np-*\n", 2, "contains '*'"),
            ("p-1\n../p2\n", 2, "contains '.'"),
            ("p-1\nbeta/plant/p-2\n", 2, "contains '/'"),
            ("name;note\np-1;\"a\nb\"\n;lost\n", 4, "it is empty"),
            ("p-1\np-2\nP-1\n", 3, "also in line 1"),
            ("name,note\np-1,\"open\np-2,x\n", 2, "never closed"),
            ("Seriennummer\np-1\np-2\n", 1, "heading or a name"),
            ("p-1\ndevice\np-2\n", 2, "names above it"),
            ("name,watts\np-1,5\nTotal,5\n", 3, "a sum"),
            ("1;p-1\n2;p-2\n", 1, "only numbers"),
            ("p-1,p-2,p-3\n", 1, "a line of its own"),
            ("name,Name\na,b\n", 1, "two columns"),
        ];
        for (list, line, words) in cases {
            let mistake = read(list.as_bytes(), None).unwrap_err();
            assert!(mistake.line == line && mistake.text.contains(words), "{list:?}: {mistake:?}");
        }
        assert!(read(b"name\np-1\n", Some("serial")).unwrap_err().text.contains("no column"));
    }

    #[test]
    fn invalid_bytes_in_a_name_or_its_heading_are_refused() {
        let cases: [(&[u8], _, _); 3] = [
            (b"name;place\np-1;K\xf6ln\n\np-2\xa0;x\n", None, 4),
            (b"Id\xe9;serial\na;p-1\n", None, 1),
            (b"Ger\xe4t;place\np-1;x\n", Some("Gerät"), 1),
        ];
        for (list, column, line) in cases {
            let mistake = read(list, column).unwrap_err();
            assert_eq!((mistake.line, mistake.advice), (line, "save the file as UTF-8"), "{mistake:?}");
        }
    }
}
