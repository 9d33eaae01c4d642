//! Output of the demo: a line per step, and a list of failed steps at the end.

use std::time::{Duration, Instant};

use crate::output::{Out, escape, stdout_is_terminal};

/// Width of the column with the description of the step.
const WHAT_WIDTH: usize = 67;

/// Output and results so far.
pub(super) struct Story {
    out: Out,
    json: bool,
    colour: bool,
    began: Instant,
    section: &'static str,
    lines: usize,
    failed: Vec<String>,
    attacks: usize,
    repelled: usize,
}

impl Story {
    /// Makes an empty output. With `json`, each line is an object.
    pub(super) fn new(json: bool) -> Self {
        Self {
            out: Out::new(),
            json,
            colour: stdout_is_terminal() && std::env::var_os("NO_COLOR").is_none(),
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
        self.out.bytes(format!("\n{bold}{title}{plain}\n").as_bytes())?;
        self.out.flush()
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
            Ok(outcome) => (true, escape(outcome.as_bytes())),
            Err(error) => (false, escape(format!("{error:#}").as_bytes())),
        };
        if !ok {
            self.failed.push(format!("{}: {outcome}", what.trim_start()));
        }
        if self.json {
            let value = serde_json::json!({
                "line": self.lines, "section": self.section, "ok": ok, "attack": attack, "what": what, "outcome": outcome,
            });
            self.out.json(&value)?;
        } else {
            let (start, end) = match (self.colour, ok) {
                (false, _) => ("", ""),
                (true, true) => ("\x1b[32m", "\x1b[0m"),
                (true, false) => ("\x1b[1;31m", "\x1b[0m"),
            };
            let mark = if ok { '✓' } else { '✗' };
            self.out.bytes(format!("  {start}{mark}{end} ").as_bytes())?;
            self.out.line(&format!("{what:<WHAT_WIDTH$}  {outcome}"))?;
        }
        self.out.flush()
    }

    /// Prints a text, but not in JSON output.
    pub(super) fn note(&mut self, text: &str) -> anyhow::Result<()> {
        if self.json {
            return Ok(());
        }
        self.out.line(text)?;
        self.out.flush()
    }

    /// Prints the end of the demo: a text, or an object in JSON output.
    pub(super) fn finale(&mut self, text: &str, value: &serde_json::Value) -> anyhow::Result<()> {
        if self.json {
            self.out.json(value)?;
        } else {
            self.out.line(text)?;
        }
        self.out.flush()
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
            self.out.json(&value)?;
        } else {
            let counts: Vec<String> =
                totals.iter().map(|(name, n)| format!("{n} {}", name.replace('_', " "))).collect();
            self.out.line(&format!("\n{}", counts.join(", ")))?;
            self.out.line(&format!("{} attacks tried, {} refused", self.attacks, self.repelled))?;
            let verdict = if good { "all results are as expected" } else { "UNEXPECTED results:" };
            self.out.line(&format!("{} lines in {seconds:.1} s: {verdict}", self.lines))?;
            for line in &self.failed {
                self.out.line(&format!("  ✗ {line}"))?;
            }
        }
        self.out.flush()?;
        Ok(good)
    }
}

/// Formats a duration for users.
pub(super) fn short(time: Duration) -> String {
    match time.as_micros() {
        micros @ 0..1000 => format!("{micros} µs"),
        _ => format!("{:.1} ms", time.as_secs_f64() * 1000.0),
    }
}
