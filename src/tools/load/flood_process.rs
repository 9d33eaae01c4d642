//! Runs a benchmark's *flood*, a publisher at full speed, in a child process.
//!
//! The parent controls the child over standard input and output. The child prints `ready` once its messages arrive. It
//! floods after `go`, responds to `read` with a line of totals, and exits when its input is closed.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

/// Handle of the child process. Dropping it kills the child.
#[derive(Debug)]
pub struct FloodProcess {
    child: Child,
    requests: Option<ChildStdin>,
    responses: BufReader<ChildStdout>,
}

/// Totals of a flood at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    at: Instant,
    published: u64,
    delivered: u64,
}

impl FloodProcess {
    /// Starts this binary in the mode `flood`, with the options that have a value. Waits until its messages arrive.
    pub fn start(options: &[(&str, Option<&String>)]) -> Result<Self> {
        let given = options.iter().filter_map(|(name, value)| Some([name, value.as_ref()?.as_str()]));
        let mut child = Command::new(std::env::current_exe()?)
            .arg("flood")
            .args(given.flatten())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("the flood's process")?;
        let requests = child.stdin.take();
        let answers = child.stdout.take().context("its output")?;
        let mut process = Self { child, requests, responses: BufReader::new(answers) };
        let answer = process.read_line()?;
        ensure!(answer == "ready", "the flood says '{answer}'");
        Ok(process)
    }

    /// Starts to flood.
    pub fn begin(&mut self) -> Result<()> {
        self.send_command("go")
    }

    /// Returns the totals so far.
    pub fn read(&mut self) -> Result<Reading> {
        self.send_command("read")?;
        let line: Value = serde_json::from_str(&self.read_line()?)?;
        let total = |name: &str| line.get(name).and_then(Value::as_u64).with_context(|| format!("{name} of {line}"));
        Ok(Reading { at: Instant::now(), published: total("published")?, delivered: total("delivered")? })
    }

    fn send_command(&mut self, command: &str) -> Result<()> {
        let requests = self.requests.as_mut().context("the flood has ended")?;
        writeln!(requests, "{command}").and_then(|()| requests.flush()).context("the flood has ended")
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.responses.read_line(&mut line)? > 0, "the flood has ended");
        Ok(line.trim_end().to_owned())
    }
}

impl Drop for FloodProcess {
    fn drop(&mut self) {
        drop(self.requests.take());
        // Closing the input is not enough: the child may be blocked in a write to a broker that does not read.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Lower limit for the time between two readings, in seconds. It prevents a division by zero.
const INTERVAL_SECONDS_MIN: f64 = 1e-6;

impl Reading {
    /// Returns the rates between this reading and a later one. `size` is the payload size.
    pub fn rates_until(&self, later: &Self, size: usize) -> Value {
        let seconds = later.at.saturating_duration_since(self.at).as_secs_f64().max(INTERVAL_SECONDS_MIN);
        let bytes_per_s = |before: u64, after: u64| after.saturating_sub(before) as f64 * size as f64 / seconds;
        json!({
            "size_bytes": size, "seconds": seconds,
            "published_bytes_per_s": bytes_per_s(self.published, later.published),
            "delivered_bytes_per_s": bytes_per_s(self.delivered, later.delivered),
        })
    }
}

/// Totals, counted by the threads of a flood.
#[derive(Debug, Default)]
pub struct Totals {
    /// Messages that the connection to the broker accepted.
    pub published: AtomicU64,
    /// Messages that arrived.
    pub delivered: AtomicU64,
}

/// Runs the child's side of the protocol, once its messages arrive. Calls `begin` on `go`. Returns when the parent
/// closes the input.
pub fn serve(totals: &Totals, begin: impl FnOnce()) -> Result<()> {
    print_line("ready")?;
    let mut begin = Some(begin);
    for line in std::io::stdin().lock().lines() {
        match line?.as_str() {
            "go" => {
                let begin = begin.take().context("told twice to flood")?;
                begin();
            }
            "read" => {
                let of = |total: &AtomicU64| total.load(Ordering::Relaxed);
                print_line(
                    &json!({ "published": of(&totals.published), "delivered": of(&totals.delivered) }).to_string(),
                )?;
            }
            other => bail!("'{other}' is not known"),
        }
    }
    Ok(())
}

fn print_line(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}
