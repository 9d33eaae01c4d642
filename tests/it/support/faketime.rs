//! libfaketime, which sets the wall clock of another process.

use std::process::{Child, Command};
use std::sync::LazyLock;

/// Path of the library, for `LD_PRELOAD`.
pub(crate) static LIBRARY: LazyLock<String> = LazyLock::new(|| {
    let mut starter = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/run/faketime.sh"));
    let output = starter.args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output().unwrap();
    assert!(output.status.success(), "faketime is needed (apt-get install faketime): {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
});

/// Kills a process that runs with the library, and removes its shared clock. The library removes the clock only at an
/// orderly exit.
pub(crate) fn kill(child: &mut Child) {
    child.kill().unwrap();
    child.wait().unwrap();
    for file in ["faketime_shm", "sem.faketime_sem"] {
        let _ = std::fs::remove_file(format!("/dev/shm/{file}_{}", child.id()));
    }
}
