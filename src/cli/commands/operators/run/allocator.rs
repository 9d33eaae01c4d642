//! Tunes the broker's memory allocator, jemalloc, and the GNU C library. Both read their settings from the environment
//! at the start of a process, so the broker restarts itself in the same process.
//!
//! The allocator is jemalloc because it keeps least of the memory that earlier floods have freed. With 16 threads and
//! 48 MiB of queued messages, a broker grew by 79 MiB with jemalloc, by 151 MiB with mimalloc and by 164 MiB with
//! glibc, which both keep freed memory for each thread. With one heap of glibc it grew by 98 MiB, but that heap is one
//! lock for all threads, and a stored message took 10 µs of CPU time instead of 6 µs. Two arenas are not measured on
//! more than two cores.
//!
//! - **Few arenas, and freed memory returns within a tenth of a second.** Memory that is free in one arena is of no use
//!   to the others. Threads have caches of their own, so they seldom meet in an arena.
//! - **Few and small pieces in these caches,** and the TLS records of one write. Each piece keeps its pages resident,
//!   also while its thread is idle: with all sizes in their caches, 16 threads keep up to 15 MiB after a flood. But a
//!   busy session needs a record for every 16 KiB, or with MQTT for every 4 KiB, and an arena takes several times as
//!   long for one. jemalloc caches nothing above 32 KiB, so a busy session keeps its two large buffers.
//! - **No transparent huge pages,** because one used byte would keep 2 MiB resident.
//! - **One heap of the C library,** which only the cryptography uses. It merges freed pieces at once, and not all in
//!   one long call.
//! - **Memory copies without `rep movsb` on AMD.** glibc before 2.40 copies two kilobytes and more in this way if the
//!   processor reports that it is fast. Zen does so, but takes 25 times as long if the destination is a few bytes above
//!   the source, relative to a page (glibc bug 30994). This is the case for TLS records: a record begins five bytes
//!   into a buffer, and its plaintext at the start of the next one.

use std::os::unix::process::CommandExt;
use std::process::Command;

const JEMALLOC: &str = "_RJEM_MALLOC_CONF";
const RETURN_SOON: &str = "narenas:2,background_thread:true,max_background_threads:1,dirty_decay_ms:100,muzzy_decay_ms:0,\
    tcache_max:20480,tcache_nslots_small_max:32,tcache_ncached_max:513-3584:0|3585-4096:16|4097-14336:0|14337-20480:4";

const GLIBC: &str = "GLIBC_TUNABLES";
const ONE_MERGED_HEAP: &str = "glibc.malloc.mxfast=0:glibc.malloc.arena_max=1";
/// Minimum size of copies with `rep movsb`, so large that it is never reached.
const NEVER_BY_STRING: &str = "glibc.cpu.x86_rep_movsb_threshold=1000000000";

/// Restarts this program with the necessary environment. Variables that the user has set stay as they are. Returns if
/// no restart is needed, or if it fails. The broker then works, but it can exceed its memory limit.
pub(crate) fn restart_with_settings() {
    if !cfg!(target_os = "linux") {
        return;
    }
    // The setting outlasts the restart. A kernel that refuses it may have no huge pages.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);

    let is_set = |name| std::env::var_os(name).is_some();
    if is_set(JEMALLOC) && is_set(GLIBC) {
        return;
    }
    let Ok(program) = std::env::current_exe() else { return };
    let mut arguments = std::env::args_os();
    let mut again = Command::new(program);
    if let Some(name) = arguments.next() {
        again.arg0(name);
    }
    if !is_set(JEMALLOC) {
        again.env(JEMALLOC, RETURN_SOON);
    }
    if !is_set(GLIBC) {
        again.env(GLIBC, tunables(&std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default()));
    }
    drop(again.args(arguments).exec());
}

/// Returns glibc's settings for the processors that `/proc/cpuinfo` lists.
fn tunables(cpuinfo: &str) -> String {
    let vendor = cpuinfo.lines().find(|line| line.starts_with("vendor_id"));
    match vendor {
        Some(line) if line.ends_with("AuthenticAMD") => format!("{ONE_MERGED_HEAP}:{NEVER_BY_STRING}"),
        _ => ONE_MERGED_HEAP.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_by_string_are_disabled_on_processors_of_amd_only() {
        let of = |cpuinfo| tunables(cpuinfo).contains("rep_movsb");
        assert!(of("processor\t: 0\nvendor_id\t: AuthenticAMD\ncpu family\t: 25\n"));
        assert!(!of("processor\t: 0\nvendor_id\t: GenuineIntel\nmodel name\t: not AuthenticAMD\n"));
        assert!(!of(""));
    }
}
