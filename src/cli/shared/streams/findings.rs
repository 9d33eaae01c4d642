//! Describes the damaged and missing rows that a check or an export has found in a stream store.

use glocal_core::text::shell_word;
use glocal_protocol::streams::{Exported, Finding};

use crate::shared::terminal::output::{self, complain, counted};

/// Prints a warning for each damaged or missing row that an export has found.
pub(crate) fn warn_of_damage(Exported { damaged, findings, .. }: &Exported) {
    for finding in findings {
        complain("warning", &describe(finding));
    }
    let unnamed = damaged.saturating_sub(findings.len() as u64);
    if unnamed > 0 {
        complain("warning", &format!("the export has {}", counted(unnamed, "further damaged place")));
    }
}

/// Returns one line that describes a damaged or missing row, and the remedy.
pub(crate) fn describe(finding: &Finding) -> String {
    let Finding { tenant, kind, stream, .. } = finding;
    let sequence = finding.sequence.unwrap_or(0);
    let missing = finding.missing;
    let state = if missing > 0 { "missing" } else { "damaged" };
    // A finding with `missing` rows and without a sequence is about a whole stream. The arms that return early concern
    // no single tenant, so their lines have no prefix.
    let line = match (kind.as_str(), stream.as_deref()) {
        ("head", _) if missing > 0 => {
            return "the head of a tenant is missing, so nobody can read its rows; restore the database, or delete these rows \
                    with 'glocal stream erase --orphans' and import a backup"
                .to_owned();
        }
        ("message", None) if missing > 0 && sequence == 0 => {
            format!("a whole stream or its state is lost, with {}; import a backup", counted(missing, "message"))
        }
        ("message" | "subject", Some(stream)) if missing > 0 && sequence == 0 => {
            format!("stream {stream} lacks the rows of {}; import a backup", counted(missing, kind))
        }
        ("index", Some(stream)) if missing > 0 => {
            format!(
                "a row of the index of stream {stream} is missing, so readers lack messages from {sequence} on; import a backup"
            )
        }
        ("message", Some(stream)) => format!(
            "message {sequence} of stream {stream} is {state}; workers pass over it, and 'glocal stream delete {} --message \
             {sequence}' removes it",
            shell_word(stream)
        ),
        ("index", Some(stream)) => {
            format!(
                "the index of stream {stream} is damaged from message {sequence} on; the home rebuilds it for its next reader"
            )
        }
        ("subject" | "schedule", Some(stream)) => {
            format!("a row of a {kind} in stream {stream} is damaged; delete the stream, or import a backup")
        }
        ("key", _) => "the key of a message is damaged; workers pass over the message".to_owned(),
        ("repair", _) => {
            return "a page of the database was damaged or outdated, and is repaired without a loss; check the disk"
                .to_owned();
        }
        ("page", Some(stream)) => format!(
            "a page with rows of stream {stream} is damaged or outdated; export the tenant and import it with --replace, or import \
             a backup"
        ),
        ("page", None) => "a page of the database is damaged or outdated; import a backup".to_owned(),
        ("head", _) => "its head is damaged, so the home refuses the tenant; import a backup".to_owned(),
        (_, Some(stream)) => format!("the row '{kind}' of stream {stream} is {state}; import a backup"),
        (_, None) => format!("a row '{kind}' is {state}; import a backup"),
    };
    output::escape(format!("{tenant}: {line}").as_bytes())
}
