//! Constructors for problems, and text helpers that several kinds of problems share.

use crate::health::Reason;
use glocal_core::limits::PROBLEM_ONGOING_MS;
use glocal_core::outcome::ClientNames;

use crate::problems::{Level, Problem};

/// Maximum number of clients that one problem lists. The rest are only counted.
const PROBLEM_CLIENTS_MAX: usize = 100;

/// Next command of a problem. Each name in it must have passed [`glocal_core::text::shell_word`].
#[derive(Clone, Debug)]
pub struct Step {
    /// The command line.
    pub command: String,
    /// Machine or identity that the command needs, or `None` if it has no such requirement.
    pub place: Option<String>,
    /// Short form of the command for the problem's text, or `None` if it would only lead back to `glocal status`.
    pub advice: Option<String>,
}

impl Level {
    /// Returns the level's code in JSON, in metrics and in `glocal status`.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }

    /// Returns `Critical` if `is_critical` is true, and otherwise `Warning`.
    pub const fn critical_if(is_critical: bool) -> Self {
        if is_critical { Self::Critical } else { Self::Warning }
    }

    /// Returns the level of a failure that is known only from its events, the last of which was `idle_ms` ago.
    pub const fn of_failure(idle_ms: u64) -> Self {
        Self::critical_if(idle_ms < PROBLEM_ONGOING_MS)
    }
}

impl Step {
    /// Returns a command for another machine or identity.
    pub fn at(command: impl Into<String>, place: impl Into<String>) -> Self {
        let command = command.into();
        Self { advice: Some(command.clone()), command, place: Some(place.into()) }
    }

    /// Returns a command of the system, for this machine.
    pub const fn shell(command: String) -> Self {
        Self { command, place: None, advice: None }
    }
}

impl Problem {
    /// Returns a problem whose text has its title, its cause and its command. `cause` consists of whole sentences.
    pub fn new(level: Level, reason: Reason, title: impl Into<String>, cause: impl Into<String>, step: Step) -> Self {
        let (title, cause) = (title.into(), cause.into());
        let advice = step.advice.map(|command| format!(" See '{command}'.")).unwrap_or_default();
        Self {
            level,
            kind: reason.kind(),
            reason,
            tenant: None,
            stream: None,
            clients: Vec::new(),
            clients_omitted: 0,
            brokers: Vec::new(),
            text: format!("{title}. {cause}{advice}"),
            title,
            cause,
            command: step.command,
            place: step.place,
            since_s: None,
            last_s: None,
        }
    }

    /// Replaces the text.
    pub fn text(self, text: impl Into<String>) -> Self {
        Self { text: text.into(), ..self }
    }

    /// Replaces the title, and keeps the text. Unlike the text, the title may have figures that keep changing.
    pub fn title(self, title: String) -> Self {
        Self { title, ..self }
    }

    /// Names the affected tenant.
    pub fn tenant(self, tenant: &str) -> Self {
        Self { tenant: Some(tenant.to_owned()), ..self }
    }

    /// Names the affected stream.
    pub fn stream(self, stream: &str) -> Self {
        Self { stream: Some(stream.to_owned()), ..self }
    }

    /// Names the affected clients.
    pub fn clients(self, ClientNames { names, .. }: &ClientNames) -> Self {
        let clients: Vec<_> = names.iter().take(PROBLEM_CLIENTS_MAX).cloned().collect();
        Self { clients_omitted: names.len() - clients.len(), clients, ..self }
    }

    /// Sets the time for which the problem has lasted, in seconds.
    pub fn since(self, seconds: Option<u64>) -> Self {
        Self { since_s: seconds, ..self }
    }

    /// Sets the time since the last failure.
    pub fn last_event(self, idle_ms: u64) -> Self {
        Self { last_s: Some(idle_ms / 1000), ..self }
    }
}

/// Returns for example `1 message` or `12,345 messages`.
pub fn counted(count: u64, thing: &str) -> String {
    let mut number = count.to_string();
    // Insert a comma before each group of three digits, from the right.
    for at in (1..number.len()).rev().skip(2).step_by(3) {
        number.insert(at, ',');
    }
    format!("{number} {thing}{}", if count == 1 { "" } else { "s" })
}

/// Returns the suffix of a title that names the clients, or an empty string if there are none.
pub fn clients_suffix(clients: &ClientNames) -> String {
    if clients.is_empty() { String::new() } else { format!(", for {clients}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_separators_and_plurals() {
        let texts = [1, 999, 1000, 1_234_567].map(|count| counted(count, "job"));
        assert_eq!(texts, ["1 job", "999 jobs", "1,000 jobs", "1,234,567 jobs"]);
    }
}
