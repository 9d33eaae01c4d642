//! Output of the demo. Every step is counted, and every failed step is printed. The [`Format`] selects the rest.
//!
//! The full output has *sections* of steps. The short output has *scenes* of highlights, each of which sums up steps
//! that have already passed. Scenes and highlights stop at the first failure, so they never claim a false result.

use std::time::{Duration, Instant};

use glocal_core::text::{printable, printable_json, printable_lines};

use super::Host;

/// Width of the column with the description of the step.
const WHAT_WIDTH: usize = 67;
/// Number of totals in one line of the short output. All five would exceed 100 columns.
const TOTALS_PER_LINE: usize = 3;

const BOLD: &str = "\x1b[1m";
const GREEN: &str = "\x1b[32m";
const BOLD_RED: &str = "\x1b[1;31m";
const PLAIN: &str = "\x1b[0m";

/// Form of the output. The demo runs the same steps in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The highlights, on one screen.
    Screen,
    /// One line for each step.
    Steps,
    /// One JSON object for each step.
    Json,
}

/// Output and results so far.
pub struct Transcript {
    host: Box<dyn Host>,
    format: Format,
    began: Instant,
    section: &'static str,
    has_scene: bool,
    lines: usize,
    failed: Vec<String>,
    attacks: usize,
    repelled: usize,
}

impl Transcript {
    /// Makes an empty output.
    #[must_use]
    pub fn new(host: Box<dyn Host>, format: Format) -> Self {
        Self {
            host,
            format,
            began: Instant::now(),
            section: "",
            has_scene: false,
            lines: 0,
            failed: Vec::new(),
            attacks: 0,
            repelled: 0,
        }
    }

    /// Begins a section of the full output.
    pub(super) fn section(&mut self, title: &'static str) -> anyhow::Result<()> {
        self.section = title;
        if self.format != Format::Steps {
            return Ok(());
        }
        self.host.print(&format!("\n{}\n", self.paint(BOLD, title)))
    }

    /// Begins a scene of the short output.
    pub(super) fn scene(&mut self, title: &str) -> anyhow::Result<()> {
        if !self.shows_highlights() {
            return Ok(());
        }
        let gap = if self.has_scene { "\n" } else { "" };
        self.has_scene = true;
        self.host.print(&format!("{gap}{}\n", self.paint(BOLD, title)))
    }

    /// Adds a drawing to the scene.
    pub(super) fn draw(&mut self, drawing: &str) -> anyhow::Result<()> {
        if !self.shows_highlights() {
            return Ok(());
        }
        self.print_line(drawing)
    }

    /// Adds a result to the scene. Call it after the steps that check the result.
    pub(super) fn highlight(&mut self, text: &str) -> anyhow::Result<()> {
        if !self.shows_highlights() {
            return Ok(());
        }
        self.print_result(true, text)
    }

    fn shows_highlights(&self) -> bool {
        self.format == Format::Screen && self.failed.is_empty()
    }

    /// Records one step and its result. An error is an unexpected result.
    pub(super) fn step(&mut self, what: &str, result: &anyhow::Result<String>) -> anyhow::Result<()> {
        self.line(what, result, false)
    }

    /// Records one attack and its refusal. An error means that it was not refused for the expected reason.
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
        match self.format {
            Format::Json => self.print_json(&serde_json::json!({
                "line": self.lines, "section": self.section, "ok": ok, "attack": attack, "what": what, "outcome": outcome,
            })),
            Format::Screen if ok => Ok(()),
            // A failure is printed at once, because a later error can end the demo before its totals.
            Format::Screen | Format::Steps => self.print_result(ok, &format!("{what:<WHAT_WIDTH$}  {outcome}")),
        }
    }

    /// Prints a text, but not in JSON output.
    ///
    /// # Errors
    /// The error of the host.
    pub fn note(&mut self, text: &str) -> anyhow::Result<()> {
        if self.format == Format::Json {
            return Ok(());
        }
        self.print_line(text)
    }

    /// Prints the end of the demo: a text, or an object in JSON output.
    pub(super) fn finale(&mut self, text: &str, value: &serde_json::Value) -> anyhow::Result<()> {
        match self.format {
            Format::Json => self.print_json(value),
            Format::Screen | Format::Steps => self.print_line(text),
        }
    }

    /// Prints the totals and all failed steps. Returns true if there are none.
    pub(super) fn finish(&mut self, totals: &[(&'static str, u64)]) -> anyhow::Result<bool> {
        let good = self.failed.is_empty();
        let seconds = self.began.elapsed().as_secs_f64();
        if self.format == Format::Json {
            let totals: serde_json::Map<_, _> =
                totals.iter().map(|(name, n)| ((*name).to_owned(), (*n).into())).collect();
            let value = serde_json::json!({
                "ok": good, "lines": self.lines, "failed": self.failed, "attacks": self.attacks,
                "attacks_refused": self.repelled, "seconds": seconds, "totals": totals,
            });
            self.print_json(&value)?;
            return Ok(good);
        }
        self.print_counts(totals)?;
        self.print_line(&format!("{} attacks tried, {} refused", self.attacks, self.repelled))?;
        let verdict = if good { "all results are as expected" } else { "UNEXPECTED results:" };
        self.print_line(&format!("{} lines in {seconds:.1} s: {verdict}", self.lines))?;
        for line in self.failed.clone() {
            self.print_line(&format!("  ✗ {line}"))?;
        }
        Ok(good)
    }

    fn print_counts(&mut self, totals: &[(&'static str, u64)]) -> anyhow::Result<()> {
        let counts: Vec<String> = totals.iter().map(|(name, n)| format!("{n} {}", name.replace('_', " "))).collect();
        if self.format == Format::Steps {
            return self.print_line(&format!("\n{}", counts.join(", ")));
        }
        let title = self.paint(BOLD, "Totals of all checks. 'glocal demo --all' prints one line for each.");
        self.host.print(&format!("\n{title}\n"))?;
        for line in counts.chunks(TOTALS_PER_LINE) {
            self.print_line(&line.join(", "))?;
        }
        Ok(())
    }

    pub(super) fn host(&self) -> &dyn Host {
        &*self.host
    }

    fn paint(&self, style: &str, text: &str) -> String {
        if self.host.has_colour() { format!("{style}{text}{PLAIN}") } else { text.to_owned() }
    }

    fn print_result(&mut self, ok: bool, text: &str) -> anyhow::Result<()> {
        let mark = if ok { self.paint(GREEN, "✓") } else { self.paint(BOLD_RED, "✗") };
        self.host.print(&format!("  {mark} "))?;
        self.print_line(text)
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

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::path::Path;
    use std::rc::Rc;

    use super::*;
    use crate::Context;

    #[derive(Clone, Default)]
    struct Recorder(Rc<RefCell<String>>);

    impl Host for Recorder {
        fn print(&mut self, text: &str) -> anyhow::Result<()> {
            self.0.borrow_mut().push_str(text);
            Ok(())
        }

        fn has_colour(&self) -> bool {
            false
        }

        fn save_context(&self, _: &Path, _: Context) -> anyhow::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_short_output_prints_a_failure_at_once_and_claims_no_success_after_it() {
        let recorder = Recorder::default();
        let mut story = Transcript::new(Box::new(recorder.clone()), Format::Screen);
        story.step("first", &Ok("arrived".to_owned())).unwrap();
        story.highlight("the first arrives").unwrap();
        story.step("second", &Err(anyhow::anyhow!("lost"))).unwrap();
        story.scene("Nothing is lost").unwrap();
        story.highlight("the second arrives").unwrap();
        assert_eq!(*recorder.0.borrow(), format!("  ✓ the first arrives\n  ✗ {:WHAT_WIDTH$}  lost\n", "second"));

        assert!(!story.finish(&[]).unwrap());
        assert!(recorder.0.borrow().ends_with("UNEXPECTED results:\n  ✗ second: lost\n"));
    }
}
