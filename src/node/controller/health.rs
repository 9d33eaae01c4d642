//! The health report that a broker sends to its *controller*, the broker that manages the fabric: its problems, its release, and
//! the age of its backup.
//!
//! The sender may be hostile. So only the texts of problems are free-form, [`Health::bounded`] makes them short and printable, and
//! nothing but their display depends on them.

use std::collections::BTreeMap;

use glocal_core::limits::{HEALTH_PROBLEMS_MAX, HEALTH_TEXT_BYTES_MAX};
use glocal_core::text::printable;
use serde::{Deserialize, Serialize};

/// A broker's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Major, minor and patch number of its program.
    pub release: [u16; 3],
    /// Seconds since its last backup. An age does not depend on the difference of two clocks.
    pub backup_age_s: Option<u64>,
    /// Its problems, the critical ones first.
    pub problems: Vec<Problem>,
    /// Number of further problems.
    #[serde(default)]
    pub omitted: u32,
}

/// Something that `glocal status` complains about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Its subject.
    pub kind: Kind,
    /// True if messages are lost, or clients cannot work.
    pub critical: bool,
    /// Its cause, and often the next step.
    pub text: String,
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
    /// Certificates or topics of clients.
    Clients,
    /// A refusal of the operating system.
    System,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl Kind {
    /// Returns its word in JSON and in metrics.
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
            Self::Other => "other",
        }
    }
}

impl Health {
    /// Returns the report within its limits, with texts that are one printable line each. The kinds take turns, so that one cause
    /// with many victims hides no other.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.problems.sort_by_key(|problem| !problem.critical);
        let mut counts = BTreeMap::<Kind, usize>::new();
        let mut ranked = Vec::new();
        for problem in self.problems {
            let count = counts.entry(problem.kind).or_default();
            *count += 1;
            ranked.push((*count, problem));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        let cut = u32::try_from(ranked.len().saturating_sub(HEALTH_PROBLEMS_MAX)).unwrap_or(u32::MAX);
        let kept = ranked.into_iter().take(HEALTH_PROBLEMS_MAX);
        let mut problems: Vec<_> = kept.map(|(_, one)| Problem { text: shortened(&one.text), ..one }).collect();
        problems.sort_by_key(|problem| (!problem.critical, problem.kind));
        Self { problems, omitted: self.omitted.saturating_add(cut), ..self }
    }
}

fn shortened(text: &str) -> String {
    let mut text = printable(text.as_bytes());
    if text.len() > HEALTH_TEXT_BYTES_MAX {
        let room = HEALTH_TEXT_BYTES_MAX - '…'.len_utf8();
        text.truncate((0..=room).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use glocal_core::limits::HEALTH_BYTES_MAX;
    use glocal_core::text::is_unprintable;

    use super::*;

    #[test]
    fn a_report_is_short_and_printable_and_keeps_each_kind() {
        for part in ["\"", "é", "\x1b[2J\n\u{202e}"] {
            let mut problems = vec![Problem { kind: Kind::Store, critical: true, text: part.repeat(999) }; 100];
            problems.push(Problem { kind: Kind::Edge, critical: false, text: "down".to_owned() });
            let health = Health { problems, ..Health::default() }.bounded();
            assert_eq!((health.problems.len(), health.omitted), (HEALTH_PROBLEMS_MAX, 85));
            assert_eq!(health.problems.last().unwrap().kind, Kind::Edge);
            assert!(!health.problems[0].text.contains(is_unprintable));
            assert!(serde_json::to_vec(&health).unwrap().len() <= HEALTH_BYTES_MAX);
            assert_eq!(health.clone().bounded(), health, "the controller changes no honest report");
        }
    }
}
