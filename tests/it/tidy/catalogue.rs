//! Compares the deny catalogue with its document, and checks that limits are documented.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use glocal_core::deny::Deny;

use super::{report, root, sources_of};

const DOCUMENT: &str = "docs/reference/deny-reasons.md";

fn document() -> String {
    let mut text = String::from(
        "# Deny reasons\n\n\
         When a broker refuses an operation or a connection, it gives one of the reasons on this page. See\n\
         [refusals and their fixes](problems.md#refusals-and-their-fixes) for what to do about them.\n\n\
         Each reason has a code and a text. The code appears in protocol errors, and as the `reason` label of\n\
         the metric `glocal_denied_total`. The text appears at the end of the log line:\n\n\
         ```text\n\
         DENY <READ|WRITE> '<dest>' for CrescoIdentity{tenant=…, region=…, agent=…, uid=…} : <text>\n\
         ```\n\n\
         The `uid` is the first 16 hexadecimal digits of the certificate's SHA-256 fingerprint. The broker\n\
         escapes the fields of this line, and truncates long ones. In a text, `{own}` stands for the client's\n\
         own tenant. Where Cresco, Glocal's predecessor, has a text for a reason, Glocal uses the same text.\n\n\
         The broker counts every refusal, but limits the rate of these log lines for each tenant.\n\n\
         <!-- Made from the catalogue in the source. After a change there: UPDATE_DOCS=1 cargo test --test it tidy -->\n\n\
         | code | text | meaning |\n| --- | --- | --- |\n",
    );
    for reason in Deny::ALL {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "| `{}` | {} | {} |", reason.code(), cell(reason.template()), cell(reason.doc()));
    }
    text
}

fn cell(text: &str) -> String {
    text.trim().replace('|', "\\|")
}

#[test]
fn the_document_is_the_catalogue() {
    let (path, wanted) = (root().join(DOCUMENT), document());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &wanted).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == wanted, "{DOCUMENT} is not the catalogue; write it with: UPDATE_DOCS=1 cargo test --test it tidy");
}

#[test]
fn codes_are_unique_and_of_one_form() {
    let codes: BTreeSet<&str> = Deny::ALL.iter().map(|d| d.code()).collect();
    assert_eq!(codes.len(), Deny::ALL.len());
    for code in codes {
        assert!(code.bytes().all(|b| b.is_ascii_lowercase() || b == b'-'), "{code}");
    }
}

#[test]
fn every_limit_says_its_unit_and_reason() {
    let mut breaches = Vec::new();
    for file in sources_of("src").into_iter().filter(|file| file.contains("/limits")) {
        let text = super::text(&file).unwrap();
        let mut previous = "";
        for (number, line) in text.lines().enumerate() {
            if line.starts_with("pub const ") && !previous.starts_with("///") {
                breaches.push(format!("{file}:{}: {line}", number + 1));
            }
            previous = line;
        }
    }
    report("a limit has a line above it that says what it bounds and why", &breaches);
}
