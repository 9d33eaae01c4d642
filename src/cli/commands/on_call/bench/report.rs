//! Options and output that the subcommands of `glocal bench` share.

use std::process::ExitCode;

use anyhow::Context as _;
use glocal_core::limits::MAX_PAYLOAD_BYTES_CEILING;
use glocal_load::cpu::{Cpu, named_process};
use glocal_load::head::HEAD_BYTES;
use glocal_settings::human;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output;

/// Flags about output.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
#[command(next_help_heading = "Output")]
pub(crate) struct ReportArgs {
    /// Prints one JSON object; its keys name their units.
    #[arg(long)]
    pub(crate) json: bool,
    /// Reports progress on standard error even if it is not a terminal.
    #[arg(long)]
    pub(crate) progress: bool,
}

/// Processes on Linux to report the CPU of.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Output")]
pub(crate) struct CpuArgs {
    /// Process on this machine whose CPU time is reported; repeat for more.
    #[arg(long = "broker-pid", value_name = "NAME=PID", value_parser = named_process)]
    pub(crate) brokers: Vec<(String, u32)>,
}

impl CpuArgs {
    /// Checks that the processes exist.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        for (_, pid) in &self.brokers {
            check_process(*pid)?;
        }
        Ok(())
    }

    /// Reads the CPU time of these processes and of the current process.
    pub(crate) fn read(&self) -> Cpu {
        Cpu::read(&self.brokers)
    }
}

/// Checks that a process exists.
pub(crate) fn check_process(pid: u32) -> anyhow::Result<()> {
    if std::path::Path::new(&format!("/proc/{pid}/status")).exists() {
        return Ok(());
    }
    Err(usage(format!("there is no process {pid}"), "CPU and memory are read from /proc on this machine"))
}

/// Prints lines, or the JSON object if requested.
pub(crate) fn print(args: ReportArgs, json: &Value, lines: &[String]) -> anyhow::Result<ExitCode> {
    output::print(args.json, json, |out| out.lines(lines))
}

/// Returns a number of events per second. A run counts as at least a microsecond, so the rate is always finite.
pub(crate) fn rate_per_s(count: u64, seconds: f64) -> f64 {
    const SECONDS_MIN: f64 = 1e-6;
    count as f64 / seconds.max(SECONDS_MIN)
}

/// Returns a separate runtime for one part of the load, so that the parts do not delay each other.
pub(crate) fn runtime(name: &str, threads: usize) -> anyhow::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .enable_all()
        .build()
        .context("cannot start a runtime")
}

/// Parses a payload's size: bytes, or a number with a unit.
pub(crate) fn size(text: &str) -> Result<usize, String> {
    usize::try_from(human::size(text)?)
        .ok()
        .filter(|bytes| *bytes <= MAX_PAYLOAD_BYTES_CEILING as usize)
        .ok_or_else(|| format!("a size such as 256 or 64KiB is needed, at most {MAX_PAYLOAD_BYTES_CEILING} bytes"))
}

/// Same as [`size`], but the payload must be large enough for a sequence number and a timestamp.
pub(crate) fn size_with_header(text: &str) -> Result<usize, String> {
    match size(text)? {
        bytes if bytes < HEAD_BYTES => {
            Err(format!("at least {HEAD_BYTES} bytes are needed, for the number and the scheduled time of the message"))
        }
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units_and_a_ceiling() {
        for (text, bytes) in [("16", 16), ("16B", 16), ("1KiB", 1024), ("1 MiB", 1_048_576), ("0", 0)] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for bad in ["", "-1", "1.5", "1K", "9999999999999999999MiB", "17MiB"] {
            assert!(size(bad).is_err(), "{bad}");
        }
        assert_eq!(size_with_header("16"), Ok(16));
        assert!(size_with_header("15").unwrap_err().contains("at least 16 bytes"));
    }
}
