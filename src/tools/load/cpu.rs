//! Reads the CPU time and resident memory of processes from `/proc`, for benchmarks.

use std::fs;

use anyhow::Context as _;

/// Parses `<name>=<pid>`.
pub fn named_process(text: &str) -> anyhow::Result<(String, u32)> {
    let (name, pid) = text.split_once('=').context("NAME=PID is needed")?;
    Ok((name.to_owned(), pid.parse().with_context(|| format!("'{pid}' is no process number"))?))
}

/// CPU time of this process and of the brokers at one moment.
#[derive(Debug)]
pub struct Cpu {
    processes: Vec<(String, u32)>,
    seconds: Vec<f64>,
}

impl Cpu {
    /// Reads the counters of this process and of the brokers.
    pub fn read(brokers: &[(String, u32)]) -> Self {
        let mut processes = vec![("load".to_owned(), std::process::id())];
        processes.extend_from_slice(brokers);
        let seconds = processes.iter().map(|(_, pid)| cpu_seconds(*pid)).collect();
        Self { processes, seconds }
    }

    /// Returns the CPU seconds that each process has used since [`Self::read`]. This process is first.
    pub fn since(&self) -> Vec<(String, f64)> {
        let used_since =
            self.processes.iter().zip(&self.seconds).map(|((name, pid), before)| (name, cpu_seconds(*pid) - before));
        used_since.map(|(name, seconds)| (name.clone(), seconds)).collect()
    }

    /// Returns the CPU seconds that each process has used since [`Self::read`], per million of `count` operations.
    pub fn per_million(&self, count: u64) -> Vec<(String, f64)> {
        self.since().into_iter().map(|(name, seconds)| (name, seconds / count as f64 * 1e6)).collect()
    }
}

/// Returns the CPU time of all threads in seconds. It is more precise than the clock ticks in `/proc/<pid>/stat`.
fn cpu_seconds(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let nanos = threads.filter_map(|thread| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split_whitespace().next()?.parse::<f64>().ok()
    });
    nanos.sum::<f64>() / 1e9
}

/// Returns the resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> anyhow::Result<u64> {
    let file = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read '{file}'"))?;
    resident_of(&text).with_context(|| format!("'{file}' does not tell resident memory"))
}

/// Returns `VmRSS` from the text of `/proc/<pid>/status`, in bytes.
fn resident_of(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_read_in_bytes() {
        assert_eq!(resident_of("Name:\tglocal\nVmRSS:\t    1020 kB\nThreads: 3\n"), Some(1_044_480));
        assert_eq!((resident_of("Name:\tx\n"), resident_of("VmRSS: many kB\n")), (None, None));
    }
}
