//! Tunes the broker's memory allocator, jemalloc, and the GNU C library. Both read their settings from the environment
//! when a process starts, so the broker sets the variables and re-executes itself.
//!
//! The allocator is jemalloc because it retains the least freed memory after a burst of messages. With 16 threads and
//! 48 MiB of queued messages, a broker grew by 79 MiB with jemalloc, by 151 MiB with mimalloc and by 164 MiB with
//! glibc. The latter two keep freed memory per thread. With a single glibc arena the broker grew by 98 MiB, but all
//! threads then share one lock, and a stored message took 10 µs of CPU time instead of 6 µs. The setting of two arenas
//! has not been measured on more than two cores.
//!
//! - **Few arenas, which release freed memory within 100 ms.** Free memory in one arena cannot be used by the others.
//!   Each thread has its own cache, so threads seldom contend for an arena.
//! - **Thread caches hold only a few small allocations,** plus the TLS records of one write. Each cached allocation
//!   keeps its pages resident, even while its thread is idle: with all sizes cached, 16 threads retain up to 15 MiB
//!   after a burst. TLS records are cached because a busy session allocates one for every 16 KiB (4 KiB with MQTT), and
//!   an allocation from an arena takes several times as long. jemalloc caches nothing above 32 KiB, so a busy session
//!   keeps its two large buffers.
//! - **No transparent huge pages,** because one used byte would keep 2 MiB resident.
//! - **One glibc arena,** which only the cryptography uses. Fast bins are disabled, so freed chunks are coalesced
//!   immediately instead of all in one long call.
//! - **No `rep movsb` for memory copies on AMD.** glibc before 2.40 uses that instruction for two kilobytes and more if
//!   the processor reports it as fast. Zen processors do, but take 25 times as long if the destination's page offset is
//!   a few bytes above the source's (glibc bug 30994). TLS records hit this case: a record begins five bytes into one
//!   buffer, and its plaintext at the start of another.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Environment variable from which jemalloc reads its settings.
const JEMALLOC_VARIABLE: &str = "_RJEM_MALLOC_CONF";
/// Settings for jemalloc's arenas and thread caches, as explained in the module comment.
const JEMALLOC_SETTINGS: &str = "narenas:2,background_thread:true,max_background_threads:1,dirty_decay_ms:100,muzzy_decay_ms:0,\
    tcache_max:20480,tcache_nslots_small_max:32,tcache_ncached_max:513-3584:0|3585-4096:16|4097-14336:0|14337-20480:4";

/// Environment variable from which glibc reads its settings.
const GLIBC_VARIABLE: &str = "GLIBC_TUNABLES";
/// Settings for one glibc arena without fast bins.
const GLIBC_SINGLE_ARENA: &str = "glibc.malloc.mxfast=0:glibc.malloc.arena_max=1";
/// Sets the minimum size of a copy with `rep movsb` so high that it is never reached.
const GLIBC_NO_REP_MOVSB: &str = "glibc.cpu.x86_rep_movsb_threshold=1000000000";

/// Re-executes the binary with the allocator settings in its environment. Variables that the user has set are not
/// changed. Returns only if no restart is needed, or if `exec` fails. After a failure the broker still works, but can
/// exceed its memory limit.
pub(crate) fn restart_with_settings() {
    if !cfg!(target_os = "linux") {
        return;
    }
    // The setting is inherited across `exec`. An error is ignored, because the kernel may lack huge pages.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);

    let is_set = |name| std::env::var_os(name).is_some();
    if is_set(JEMALLOC_VARIABLE) && is_set(GLIBC_VARIABLE) {
        return;
    }
    let Ok(program) = std::env::current_exe() else { return };
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program);
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    if !is_set(JEMALLOC_VARIABLE) {
        command.env(JEMALLOC_VARIABLE, JEMALLOC_SETTINGS);
    }
    if !is_set(GLIBC_VARIABLE) {
        command.env(GLIBC_VARIABLE, tunables(&std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default()));
    }
    drop(command.args(arguments).exec());
}

/// Returns glibc's settings for the processors that `/proc/cpuinfo` lists.
fn tunables(cpuinfo: &str) -> String {
    let vendor = cpuinfo.lines().find(|line| line.starts_with("vendor_id"));
    match vendor {
        Some(line) if line.ends_with("AuthenticAMD") => format!("{GLIBC_SINGLE_ARENA}:{GLIBC_NO_REP_MOVSB}"),
        _ => GLIBC_SINGLE_ARENA.to_owned(),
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
