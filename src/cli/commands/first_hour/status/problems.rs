//! Prints a broker's list of problems, and gives the verdict of `glocal status --check`.

use anyhow::anyhow;
use glocal_protocol::health::Kind;
use glocal_protocol::problems::{Level, Problem, Summary};
use glocal_protocol::status::Status;

use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::counted;

/// Maximum number of problems that get a line without `--all`. With the summary, they fit on one screen.
const LINES_MAX: usize = 20;

/// The problems of one broker, the most severe first.
pub(super) struct List {
    problems: Vec<Problem>,
    /// Number of additional problems that the broker has omitted.
    omitted: usize,
    pub(super) summary: Option<Summary>,
}

impl List {
    pub(super) fn of(status: &Status) -> Self {
        Self { problems: status.problems.clone(), omitted: status.problems_omitted, summary: status.summary }
    }

    /// Returns a line for each of the most severe problems, and one that counts the others.
    pub(super) fn lines(&self, lists_all: bool) -> Vec<String> {
        let mut lines: Vec<_> =
            self.problems.iter().take(if lists_all { usize::MAX } else { LINES_MAX }).map(line).collect();
        let more = self.problems.len() - lines.len() + self.omitted;
        if more > 0 {
            let flag = if lists_all { "--tenant shows those of one tenant" } else { "--all lists them" };
            lines.push(format!("and {}; {flag}", counted(more, "more problem")));
        }
        lines
    }

    /// Returns the lines of the problems that can prevent a new bundle from reaching this broker.
    pub(super) fn bundle_problem_lines(&self) -> impl Iterator<Item = String> {
        let is_about_rules = |problem: &&Problem| {
            problem.brokers.is_empty() && matches!(problem.kind, Kind::Bundle | Kind::File | Kind::Enrolment)
        };
        self.problems.iter().filter(is_about_rules).map(line)
    }

    /// Fails if a problem is critical, or if the state of a broker is not known yet.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let critical = self.problems.iter().filter(|problem| problem.level == Level::Critical).count();
        if critical > 0 {
            let at_least = if critical == self.problems.len() && self.omitted > 0 { "at least " } else { "" };
            let error = anyhow!("the check has found {at_least}{}", counted(critical, "critical problem"));
            return Err(with_hint(
                error,
                "the most severe problem is listed first, and each problem names its next step",
            ));
        }
        match self.summary.map_or(0, |summary| summary.awaited) {
            0 => Ok(()),
            awaited => {
                let error = anyhow!("the controller awaits the first report of {}", counted(awaited, "broker"));
                Err(with_hint(error, "check again in a few seconds"))
            }
        }
    }
}

fn line(problem: &Problem) -> String {
    format!("{}: {}", problem.level.code(), problem.text)
}
