//! Computes a node's memory limits from its configuration and from the memory of the machine.

use std::path::Path;

use glocal_core::limits::{MEMORY_BYTES_DEFAULT, STORE_CACHE_BYTES};
use glocal_core::quota::memory::MemoryLimits;

use super::Config;
use super::limits::{MEMORY_BYTES_MIN, STORE_MEMORY_PER_CACHE};

mod cgroup;

/// The store uses at most the node's memory divided by this number.
const STORE_NODE_PARTS: usize = 8;

/// By default, a node uses the machine's memory divided by this number.
const MACHINE_MEMORY_DIVISOR: u64 = 4;
/// Maximum memory of a cell's store, in bytes. With this size, the memtables can hold the jobs of a busy queue until
/// the jobs are finished.
const CELL_MEMORY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Returns the limits for a configuration.
pub fn bounds(config: &Config) -> MemoryLimits {
    let node_bytes = config.memory_bytes.unwrap_or_else(|| default_node_bytes(machine_bytes()));
    let defaults = MemoryLimits::of_node(node_bytes);
    MemoryLimits { tenant_bytes: config.tenant_memory_bytes.unwrap_or(defaults.tenant_bytes), ..defaults }
}

/// Returns the memory of the open store for a configuration.
pub fn store_bytes(config: &Config) -> usize {
    let store_bytes_max =
        if config.stream_store.is_some() { CELL_MEMORY_BYTES_MAX } else { STORE_MEMORY_PER_CACHE * STORE_CACHE_BYTES };
    (bounds(config).node_bytes / STORE_NODE_PARTS).min(store_bytes_max)
}

/// Returns a node's default share of the machine's memory, but at least [`MEMORY_BYTES_MIN`]. Returns
/// [`MEMORY_BYTES_DEFAULT`] if the machine's memory is unknown.
fn default_node_bytes(bytes: Option<u64>) -> usize {
    let share = bytes.and_then(|bytes| usize::try_from(bytes / MACHINE_MEMORY_DIVISOR).ok());
    share.map_or(MEMORY_BYTES_DEFAULT, |share| share.max(MEMORY_BYTES_MIN))
}

/// Returns the machine's memory, or the limit of the control group if that is lower. Returns `None` if both are
/// unknown.
fn machine_bytes() -> Option<u64> {
    let read = |path: &str| std::fs::read_to_string(Path::new(path)).ok();
    let machine = read("/proc/meminfo").and_then(|text| mem_total(&text));
    let groups = read("/proc/self/cgroup").unwrap_or_default();
    let mounts = read("/proc/self/mountinfo").unwrap_or_default();
    machine.into_iter().chain(cgroup::memory_limit(&groups, &mounts, |file| std::fs::read_to_string(file).ok())).min()
}

/// Returns the total memory in `/proc/meminfo` (proc(5)), in bytes.
fn mem_total(text: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = rest.trim().strip_suffix("kB")?.trim_end().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_machine_is_for_sessions() {
        let text = "MemTotal:       16303428 kB\nMemFree:         1024 kB\n";
        assert_eq!(mem_total(text), Some(16_303_428 * 1024));
        assert_eq!(mem_total("MemFree: 12 kB\n"), None);
        assert_eq!(mem_total("MemTotal: much\n"), None);
        assert_eq!(default_node_bytes(Some(8 << 30)), 2 << 30);
        assert_eq!(default_node_bytes(Some(1 << 20)), MEMORY_BYTES_MIN);
        assert_eq!(default_node_bytes(None), MEMORY_BYTES_DEFAULT);
    }
}
