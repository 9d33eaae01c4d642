//! Files that must survive a crash are written by `glocal-files`.

use super::{report, scan};

/// Calls with which code would write, rename or sync a file by itself.
const CALLS: &[&str] =
    &["fs::write", "fs::copy", "fs::rename", "File::create", "NamedTempFile", "hard_link", "sync_all"];

/// Exceptions, as the beginning of a path, with the reason.
const ALLOWED: &[(&str, &str)] = &[
    ("src/io/files/", "is the durable write"),
    ("src/broker/store/", "has its own, whose order the tests of power cuts record"),
    ("src/enroll/file.rs", "overwrites a certificate that is mounted by itself, and so cannot be replaced"),
    ("src/tools/demo/", "a demo need not survive a crash"),
    ("src/cli/commands/first_hour/join/broker.rs", "makes an empty file as a lock"),
    ("src/cli/commands/migration/proxy.rs", "gives its URL to a script, perhaps through a pipe"),
    ("src/tools/archive/folder.rs", "writes below the descriptor of a directory, so that no link leads outside"),
    ("src/tools/archive/export/", "appends to files, so that an interrupted export can go on"),
    ("src/cli/shared/messages/message.rs", "signals readiness to a script, perhaps through a pipe"),
];

#[test]
fn files_are_written_durably_in_one_place() {
    let mut breaches = Vec::new();
    for source in scan::sources() {
        if ALLOWED.iter().any(|(path, _)| source.file.starts_with(path)) {
            continue;
        }
        for call in CALLS {
            let places = scan::places(&source.production, call);
            breaches.extend(places.iter().map(|at| format!("{}:{}: {call}", source.file, source.line(*at))));
        }
    }
    report("files are written with glocal-files", &breaches);
}
