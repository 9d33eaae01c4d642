use glocal_fabric::plan::parse_tenant_file;

use super::*;

const STREAM: &str = "[[stream]]\nname = 's'\ntopics = ['r/#']\n";

fn rule(access: &str, keys: &str) -> String {
    format!("[[rule]]\nregion = 'hq'\nagent = 'a'\neffect = 'allow'\naccess = '{access}'\n{keys}\n")
}

/// Result of a file.
#[derive(Debug)]
struct Applied {
    rules: Vec<AgentRule>,
    warnings: Vec<String>,
    held: HomeState,
}

impl Applied {
    fn filters(&self, write: bool) -> Vec<&str> {
        self.rules.iter().filter(|rule| rule.write == write).map(|rule| rule.filter.as_str()).collect()
    }
}

fn apply(home: &HomeState, text: &str) -> Result<Applied, String> {
    let (mut file, declared) = parse_tenant_file(text, "f", Declared::read).map_err(|errors| errors.to_string())?;
    let steps = Steps::between(home, &declared);
    let known = PurposeScope { home, declared: &declared, steps: &steps };
    let warnings = known.expand(&mut file).map_err(|errors| errors.to_string())?;
    let home = HomeState { streams: steps.streams, consumers: steps.consumers, ..HomeState::default() };
    Ok(Applied { rules: file.part.rules, warnings, held: home })
}

#[test]
fn a_consumer_of_the_file_gives_its_subjects_and_cannot_be_changed() {
    let consumer = "[[consumer]]\nstream = 's'\nname = 'c'\nsubjects = ['r.x.>']\n";
    let applied =
        apply(&HomeState::default(), &[STREAM, consumer, &rule("read", "stream = 's'\nconsumer = 'c'")].concat())
            .unwrap();
    assert_eq!(applied.filters(false), ["$JS.FC.OWN", "_INBOX.hq.a.>", "r.x.>"]);
    let requests = [
        "$JS.ACK.s.c.*.*.*.*.*",
        "$JS.API.CONSUMER.INFO.s.c",
        "$JS.API.CONSUMER.MSG.NEXT.s.c",
        "$JS.API.CONSUMER.RESET.s.c",
        "$JS.API.INFO",
        "$JS.API.STREAM.INFO.s",
        "$JS.API.STREAM.MSG.GET.s",
        "$JS.API.STREAM.NAMES",
    ];
    assert_eq!(applied.filters(true), requests);
}

#[test]
fn the_rules_follow_the_stream_and_a_second_apply_gives_the_same() {
    let reader = rule("read", "stream = 's'\nconsumer = 'c'");
    let first = apply(&HomeState::default(), &[STREAM, &reader].concat()).unwrap();
    assert!(first.filters(true).contains(&"$JS.API.CONSUMER.CREATE.s.c"));
    assert_eq!(apply(&first.held, &reader).unwrap().rules, first.rules, "also without the stream in the file");

    let moved = apply(&first.held, &[&STREAM.replace("r/#", "q"), reader.as_str()].concat()).unwrap();
    assert_eq!(moved.filters(false), ["$JS.FC.OWN", "_INBOX.hq.a.>", "q", "s-scheduled.>"]);
    assert!(moved.warnings[0].contains("lose the right to read r, r.>"), "{:?}", moved.warnings);

    let example = crate::EXAMPLE;
    let first = apply(&HomeState::default(), example).unwrap();
    assert_eq!(apply(&first.held, example).unwrap().rules, first.rules);
    assert_eq!(first.warnings, [""; 0]);
    assert!(first.held.consumers.values().all(|consumer| consumer.max_deliver.is_none()));
}

#[test]
fn writing_gives_no_right_to_read() {
    let text = [STREAM, "[[bucket]]\nname = 'b'\n", &rule("write", "stream = 's'"), &rule("write", "bucket = 'b'")];
    let applied = apply(&HomeState::default(), &text.concat()).unwrap();
    assert_eq!(applied.filters(false), ["$JS.FC.OWN", "_INBOX.hq.a.>"]);
    assert_eq!(applied.filters(true), ["$JS.API.STREAM.INFO.KV_b", "$KV.b.>", "r", "r.>"]);
}

#[test]
fn mistakes_name_their_line_and_the_next_step() {
    let more =
        "[[stream]]\nname = 'm'\nmirror = 's@plant'\n[[bucket]]\nname = 'b'\n[[bucket]]\nname = 'b'\nkind = 'object'\n";
    for (rule, error) in [
        (rule("read", "stream = 's'"), "give it a name"),
        (rule("read", "consumer = 'c'"), "stream"),
        (rule("read", "stream = 'x'\nconsumer = 'c'"), "there is no stream 'x'"),
        (rule("read", "stream = 'KV_b'\nconsumer = 'c'"), "use the key 'bucket'"),
        (rule("read", "stream = 's'\nconsumer = '*'"), "one word"),
        (rule("read", "stream = 's'\nconsumer = 'c-{agent}'"), "one word"),
        (rule("read", "stream = 's'\nconsumer = []"), "empty"),
        (rule("read", "stream = 's'\nconsumer = 'c'\ntopic = '#'"), "is not within the subjects"),
        (rule("write", "stream = 's'\nfilter = '{agent}.x'"), "is not within the subjects"),
        (rule("read", "bucket = 'b'\nkind = 'object'\nfilter = 'x'"), "a bucket of their own"),
        (rule("read", "bucket = 'b'\nkind = 'kv'\nfilter = '$KV.other.x'"), "matches no key"),
        (
            rule("read", "stream = 's'\nconsumer = 'c'\ntopic = 'r/x'\n[[consumer]]\nstream = 's'\nname = 'c'"),
            "already decides",
        ),
        (rule("read", "stream = 'm'\nconsumer = 'c'"), "add a [[consumer]]"),
        (rule("write", "stream = 's'\nconsumer = 'c'"), "is for reading"),
        (rule("write", "stream = 'm'"), "only copies"),
        (rule("read", "bucket = 'x'"), "there is no bucket 'x'"),
        (rule("read", "bucket = 'b'"), "add kind"),
        (rule("read", "bucket = 'b'\nstream = 's'"), "names no stream"),
        (rule("read", "bucket = 'b'").replace("allow", "deny"), "can only allow"),
    ] {
        let found = apply(&HomeState::default(), &[STREAM, more, &rule].concat()).unwrap_err();
        assert!(found.contains(error) && found.contains("f:"), "{rule}: {found}");
    }
    let of_objects = [more, &rule("read", "bucket = 'b'\nkind = 'object'")].concat();
    assert!(apply(&HomeState::default(), &of_objects).unwrap().filters(false).contains(&"$O.b.>"));
}

#[test]
fn a_filter_that_misses_a_subject_by_its_wildcard_is_explained() {
    let warnings = |parts: &[&str]| apply(&HomeState::default(), &parts.concat()).unwrap().warnings.concat();
    let below = rule("read", "filter = 'r.>'");
    let pulls = rule("write", "filter = '$JS.API.CONSUMER.>'");
    assert!(warnings(&["[[stream]]\nname = 's'\nsubjects = ['r']\n", &below]).contains("matches nothing"));
    assert!(warnings(&[STREAM, &below, &pulls]).contains("not 'r' itself"));
    assert_eq!(warnings(&[STREAM, &below]), "", "a subscriber needs no more");
    assert_eq!(warnings(&[STREAM, &rule("read", "topic = 'r/#'"), &pulls]), "");
}
