//! The health report that a broker sends to its *controller*, the broker that manages the fabric: its problems, its
//! release, and the age of its backup.
//!
//! The sender may be hostile. Only the texts of problems are therefore free-form. [`Health::bounded`] makes them short
//! and printable, and they are used only for display.

mod reason;

use glocal_core::name::TenantId;
use glocal_core::text::printable;
use serde::{Deserialize, Serialize};

pub use self::reason::Reason;

/// Maximum number of problems in a broker's report. The critical ones are listed first, and the rest are only counted.
pub const HEALTH_PROBLEMS_MAX: usize = 16;
/// Maximum length of a problem's text in a report, in bytes: enough for a cause and its remedy.
const HEALTH_TEXT_BYTES_MAX: usize = 500;

/// A broker's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Major, minor and patch number of the broker's release.
    pub release: [u16; 3],
    /// Seconds since the last backup. Unlike a timestamp, an age is not affected by clock skew.
    pub backup_age_s: Option<u64>,
    /// The broker's problems, the critical ones first.
    pub problems: Vec<Problem>,
    /// Number of omitted problems.
    #[serde(default)]
    pub omitted: u32,
}

/// A problem that `glocal status` reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Part of the system that the problem concerns.
    pub kind: Kind,
    /// True if messages are lost, or clients cannot work.
    pub critical: bool,
    /// The cause, and often the remedy.
    pub text: String,
    /// Reason from the catalogue.
    #[serde(default)]
    pub reason: Reason,
    /// The affected tenant.
    #[serde(default)]
    pub tenant: Option<String>,
}

/// Subject of a [`Problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The disk of the store, or a site's quota.
    Disk,
    /// Streams that are damaged, missing, refused or left over.
    Store,
    /// The broker's role in its cell.
    Cell,
    /// A queue of MQTT messages for another store.
    Queue,
    /// A source or a mirror.
    Copy,
    /// The broker's own certificate.
    Certificate,
    /// The bundle, or one of its sections.
    Bundle,
    /// A file that is refused, or cannot be read.
    File,
    /// The controller's work, or the contact to it.
    Enrolment,
    /// Two brokers with one name.
    Duplicate,
    /// An edge that is down.
    Edge,
    /// Certificates, topics or limits of clients.
    Clients,
    /// The operating system, or the broker's memory.
    System,
    /// Another broker.
    Broker,
    /// A consumer of a stream.
    Consumer,
    /// Dropped or refused messages.
    Messages,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl Kind {
    /// Returns the kind's code in JSON and in metrics.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Store => "store",
            Self::Cell => "cell",
            Self::Queue => "queue",
            Self::Copy => "copy",
            Self::Certificate => "certificate",
            Self::Bundle => "bundle",
            Self::File => "file",
            Self::Enrolment => "enrolment",
            Self::Duplicate => "duplicate",
            Self::Edge => "edge",
            Self::Clients => "clients",
            Self::System => "system",
            Self::Broker => "broker",
            Self::Consumer => "consumer",
            Self::Messages => "messages",
            Self::Other => "other",
        }
    }
}

impl Health {
    /// Returns the report within its limits, with each text as one printable line. Critical problems are kept first,
    /// and otherwise the sender's order decides which problems are omitted.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.problems.sort_by_key(|problem| !problem.critical);
        let excess = u32::try_from(self.problems.len().saturating_sub(HEALTH_PROBLEMS_MAX)).unwrap_or(u32::MAX);
        self.problems.truncate(HEALTH_PROBLEMS_MAX);
        for problem in &mut self.problems {
            problem.text = shortened(&problem.text);
            problem.tenant.take_if(|tenant| TenantId::parse(tenant).is_err());
        }
        Self { omitted: self.omitted.saturating_add(excess), ..self }
    }
}

/// Returns a text as one printable line of at most [`HEALTH_TEXT_BYTES_MAX`] bytes.
fn shortened(text: &str) -> String {
    let mut text = printable(text.as_bytes());
    if text.len() > HEALTH_TEXT_BYTES_MAX {
        let kept_max = HEALTH_TEXT_BYTES_MAX - '…'.len_utf8();
        text.truncate((0..=kept_max).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use glocal_core::limits::{HEALTH_BYTES_MAX, LABEL_BYTES_MAX};
    use glocal_core::text::is_unprintable;

    use super::*;

    #[test]
    fn a_report_is_short_and_printable_and_keeps_the_critical_problems() {
        for (part, tenant) in
            [("\"", "t".repeat(LABEL_BYTES_MAX)), ("é", String::new()), ("\x1b[2J\n\u{202e}", "\x1b".into())]
        {
            let (reason, tenant) = (Reason::ConnectionsRefused, Some(tenant));
            let warning = Problem { kind: Kind::Certificate, critical: false, text: part.repeat(999), reason, tenant };
            let mut problems = vec![warning.clone(); 100];
            problems.push(Problem { kind: Kind::Edge, critical: true, ..warning });
            let health = Health { problems, ..Health::default() }.bounded();
            assert_eq!((health.problems.len(), health.omitted), (HEALTH_PROBLEMS_MAX, 85));
            assert_eq!(health.problems[0].kind, Kind::Edge);
            assert_eq!(health.problems[0].tenant.is_some(), part == "\"");
            assert!(!health.problems[0].text.contains(is_unprintable));
            assert!(serde_json::to_vec(&health).unwrap().len() <= HEALTH_BYTES_MAX);
            assert_eq!(health.clone().bounded(), health, "the controller changes no honest report");
        }
    }
}
