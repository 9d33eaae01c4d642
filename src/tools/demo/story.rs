//! Output of the demo: a line per step, and a list of failed steps at the end.

use std::time::{Duration, Instant};

use glocal_core::text::{printable, printable_json, printable_lines};

use super::Host;

/// Width of the column with the description of the step.
const WHAT_WIDTH: usize = 67;

/// Output and results so far.
pub struct Transcript {
    host: Box<dyn Host>,
    json: bool,
    colour: bool,
    began: Instant,
    section: &'static str,
    lines: usize,
    failed: Vec<String>,
    attacks: usize,
    repelled: usize,
}

impl Transcript {
    /// Makes an empty output. With `json`, each line is an object.
    #[must_use]
    pub fn new(host: Box<dyn Host>, json: bool) -> Self {
        Self {
            json,
            colour: host.has_colour(),
            host,
            began: Instant::now(),
            section: "",
            lines: 0,
            failed: Vec::new(),
            attacks: 0,
            repelled: 0,
        }
    }

    /// Begins a section.
    pub(super) fn section(&mut self, title: &'static str) -> anyhow::Result<()> {
        self.section = title;
        if self.json {
            return Ok(());
        }
        let (bold, plain) = if self.colour { ("\x1b[1m", "\x1b[0m") } else { ("", "") };
        self.host.print(&format!("\n{bold}{title}{plain}\n"))
    }

    /// Prints one step and its result. An error is an unexpected result.
    pub(super) fn step(&mut self, what: &str, result: &anyhow::Result<String>) -> anyhow::Result<()> {
        self.line(what, result, false)
    }

    /// Prints one attack and its refusal. An error means that it was not refused for the expected reason.
    pub(super) fn attack(&mut self, what: &str, result: &anyhow::Result<String>) -> anyhow::Result<()> {
        self.attacks += 1;
        if result.is_ok() {
            self.repelled += 1;
        }
        self.line(what, result, true)
    }

    fn line(&mut self, what: &str, result: &anyhow::Result<String>, attack: bool) -> anyhow::Result<()> {
        self.lines += 1;
        // An outcome may quote a log line or a broker, so it must not control the terminal.
        let (ok, outcome) = match result {
            Ok(outcome) => (true, printable(outcome.as_bytes())),
            Err(error) => (false, printable(format!("{error:#}").as_bytes())),
        };
        if !ok {
            self.failed.push(format!("{}: {outcome}", what.trim_start()));
        }
        if self.json {
            let value = serde_json::json!({
                "line": self.lines, "section": self.section, "ok": ok, "attack": attack, "what": what, "outcome": outcome,
            });
            self.print_json(&value)?;
        } else {
            let (start, end) = match (self.colour, ok) {
                (false, _) => ("", ""),
                (true, true) => ("\x1b[32m", "\x1b[0m"),
                (true, false) => ("\x1b[1;31m", "\x1b[0m"),
            };
            let mark = if ok { '✓' } else { '✗' };
            self.host.print(&format!("  {start}{mark}{end} "))?;
            self.print_line(&format!("{what:<WHAT_WIDTH$}  {outcome}"))?;
        }
        Ok(())
    }

    /// Prints a text, but not in JSON output.
    ///
    /// # Errors
    /// The error of the host.
    pub fn note(&mut self, text: &str) -> anyhow::Result<()> {
        if self.json {
            return Ok(());
        }
        self.print_line(text)
    }

    /// Prints the end of the demo: a text, or an object in JSON output.
    pub(super) fn finale(&mut self, text: &str, value: &serde_json::Value) -> anyhow::Result<()> {
        if self.json {
            self.print_json(value)?;
        } else {
            self.print_line(text)?;
        }
        Ok(())
    }

    /// Prints the totals and all failed steps. Returns true if there are none.
    pub(super) fn finish(&mut self, totals: &[(&'static str, u64)]) -> anyhow::Result<bool> {
        let good = self.failed.is_empty();
        let seconds = self.began.elapsed().as_secs_f64();
        if self.json {
            let totals: serde_json::Map<_, _> =
                totals.iter().map(|(name, n)| ((*name).to_owned(), (*n).into())).collect();
            let value = serde_json::json!({
                "ok": good, "lines": self.lines, "failed": self.failed, "attacks": self.attacks,
                "attacks_refused": self.repelled, "seconds": seconds, "totals": totals,
            });
            self.print_json(&value)?;
        } else {
            let counts: Vec<String> =
                totals.iter().map(|(name, n)| format!("{n} {}", name.replace('_', " "))).collect();
            self.print_line(&format!("\n{}", counts.join(", ")))?;
            self.print_line(&format!("{} attacks tried, {} refused", self.attacks, self.repelled))?;
            let verdict = if good { "all results are as expected" } else { "UNEXPECTED results:" };
            self.print_line(&format!("{} lines in {seconds:.1} s: {verdict}", self.lines))?;
            for line in self.failed.clone() {
                self.print_line(&format!("  ✗ {line}"))?;
            }
        }
        Ok(good)
    }

    pub(super) fn host(&self) -> &dyn Host {
        &*self.host
    }

    fn print_line(&mut self, text: &str) -> anyhow::Result<()> {
        self.host.print(&format!("{}\n", printable_lines(text.as_bytes())))
    }

    fn print_json(&mut self, value: &serde_json::Value) -> anyhow::Result<()> {
        self.host.print(&format!("{}\n", printable_json(&value.to_string())))
    }
}

/// Formats a duration for users.
pub(super) fn short(time: Duration) -> String {
    match time.as_micros() {
        micros @ 0..1000 => format!("{micros} µs"),
        _ => format!("{:.1} ms", time.as_secs_f64() * 1000.0),
    }
}
