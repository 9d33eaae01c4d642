//! Measures the duration and CPU time of a benchmark, and prints its results as one line of JSON. The programs that
//! benchmark other brokers use it.

use std::io::Write as _;
use std::time::Instant;

use serde_json::{Map, Value, json};

use crate::cpu::Cpu;

/// Measurement of time and CPU. Threads must still exist at its end to be counted.
#[derive(Debug)]
pub struct Measurement {
    protocol: String,
    cpu: Cpu,
    began: Instant,
}

impl Measurement {
    /// Starts the measurement. `brokers` are processes on this machine.
    pub fn begin(protocol: &str, brokers: &[(String, u32)]) -> Self {
        Self { protocol: protocol.to_owned(), cpu: Cpu::read(brokers), began: Instant::now() }
    }

    /// Ends the measurement.
    pub fn end(self, count: u64) -> Report {
        let seconds = self.began.elapsed().as_secs_f64();
        let used = self.cpu.since();
        let rate = (count as f64 / seconds).round();
        let mut report = Report::new(&self.protocol).with("count", count).with("seconds", seconds).with("per_s", rate);
        for (name, cpu) in used {
            // Seconds per million are microseconds each.
            report = report.with(&format!("{name}_cpu_s_per_million"), cpu / count as f64 * 1e6);
            report = report.with(&format!("{name}_busy"), cpu / seconds);
        }
        report
    }
}

/// Results by name.
#[derive(Debug)]
pub struct Report(Map<String, Value>);

impl Report {
    /// Returns a report without results.
    pub fn new(protocol: &str) -> Self {
        Self(Map::new()).with("protocol", protocol)
    }

    /// Adds a result.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Prints the results on one line.
    pub fn print(self) -> anyhow::Result<()> {
        Ok(writeln!(std::io::stdout(), "{}", json!(self.0))?)
    }
}
