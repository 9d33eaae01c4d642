//! Lets a test declare the tools that it needs. `run/lib/machine.sh` defines their names.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

/// Skips the test if the machine lacks one of these. It must be the test's first line, where `run/test.sh` reads it.
macro_rules! needs {
    ($($need:literal),+) => {
        if !$crate::prerequisites::are_met(&[$($need),+]) {
            return;
        }
    };
}

/// Reports a skip if a prerequisite is missing. With `REQUIRE_TOOLS=1`, which the runners set, it fails the test.
pub(crate) fn are_met(needs: &[&str]) -> bool {
    let Some(missing) = needs.iter().find(|need| !has(need)) else { return true };
    let is_required = std::env::var("REQUIRE_TOOLS").is_ok_and(|value| value == "1");
    assert!(!is_required, "this test needs {missing}");
    let line = format!("SKIPPED {}: needs {missing}\n", std::thread::current().name().unwrap_or("a test"));
    // The harness would hide the output of `eprintln!`.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    false
}

fn has(need: &str) -> bool {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let root = folders.find(|folder| folder.join("run/lib.sh").exists()).unwrap();
    let mut probe = Command::new("bash");
    probe.args(["-c", r#"source run/lib.sh && source run/lib/machine.sh && has "$1""#, "bash", need]);
    probe.current_dir(root).status().is_ok_and(|status| status.success())
}
