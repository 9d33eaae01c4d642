//! Settings of the GNU C library, which are read from the environment at the start of a process.
//!
//! The broker restarts itself in the same process with the tunables in its environment. `docs/PERFORMANCE.md` compares
//! this allocator with mimalloc and jemalloc.
//!
//! - **One heap for all threads,** if the memory limit needs it. Each thread then uses the memory that others have freed. Transparent
//!   huge pages are off, because one used byte would keep 2 MiB resident.
//! - **Freed memory is merged at once.** By default, small pieces are collected and merged later, all of them in one
//!   call of `malloc` or `free`. After a peer has made the broker free a million pieces, this call takes 100 ms.
//! - **Memory copies without `rep movsb` on AMD.** glibc before 2.40 copies two kilobytes and more in this way if the
//!   processor reports that it is fast. Zen does so, but takes 25 times as long if the destination is a few bytes above
//!   the source, relative to a page (glibc bug 30994). This is the case for TLS records: a record begins five bytes into
//!   a buffer, and its plaintext at the start of the next one.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Environment variable for glibc's settings. If the user has set it, it is not changed.
const TUNABLES: &str = "GLIBC_TUNABLES";
const MERGE_AT_ONCE: &str = "glibc.malloc.mxfast=0";
const ONE_HEAP: &str = "glibc.malloc.arena_max=1";
/// Environment variable with which the user chooses the number of heaps.
const HEAPS: &str = "MALLOC_ARENA_MAX";
/// Minimum size of copies with `rep movsb`, so large that it is never reached.
const NEVER_BY_STRING: &str = "glibc.cpu.x86_rep_movsb_threshold=1000000000";

/// Restarts this program with the necessary environment. Returns if this is not needed or fails. The broker then works, but
/// some answers are late, and it can exceed its memory limit.
pub(crate) fn restart_with_tunables(needs_one_heap: impl FnOnce() -> bool) {
    if !cfg!(all(target_os = "linux", target_env = "gnu")) || std::env::var_os(TUNABLES).is_some() {
        return;
    }
    let Ok(program) = std::env::current_exe() else { return };
    let mut arguments = std::env::args_os();
    let mut again = Command::new(program);
    if let Some(name) = arguments.next() {
        again.arg0(name);
    }
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mut tunables = tunables(&cpuinfo);
    if std::env::var_os(HEAPS).is_none() && needs_one_heap() {
        tunables = format!("{tunables}:{ONE_HEAP}");
        // The setting outlasts the restart. A kernel that refuses it may have no huge pages.
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    drop(again.args(arguments).env(TUNABLES, tunables).exec());
}

/// Returns the tunables for the processors that `/proc/cpuinfo` lists.
fn tunables(cpuinfo: &str) -> String {
    let vendor = cpuinfo.lines().find(|line| line.starts_with("vendor_id"));
    match vendor {
        Some(line) if line.ends_with("AuthenticAMD") => format!("{MERGE_AT_ONCE}:{NEVER_BY_STRING}"),
        _ => MERGE_AT_ONCE.to_owned(),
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
