//! The tiers and prerequisites that tests declare, as `run/lib/declarations.sh` reads them.

use std::path::Path;
use std::process::Command;

use super::root;

/// Calls the library in a directory, and returns its output or its error.
pub(super) fn read(directory: &Path, call: &str) -> Result<String, String> {
    let script = format!(r#"set -eo pipefail; source "$0/run/lib.sh"; source "$0/run/lib/declarations.sh"; {call}"#);
    let output = Command::new("bash").arg("-c").arg(script).arg(root()).current_dir(directory).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn scripts_are_chosen_by_tier_and_one_without_a_tier_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let write = |file: &str, header: &str| {
        let path = directory.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, header).unwrap();
    };
    write("run/tests/a.sh", "# tier: default\n");
    write("run/tests/b.sh", "# tier: complete\n# priority: 10\n");
    write("run/tests/c.sh", "# tier: long\n");
    write("run/bench/d.sh", "# A benchmark.\n");
    let choose = || read(directory.path(), "scripts_of default complete");
    assert_eq!(choose().unwrap(), "run/tests/b.sh\nrun/tests/a.sh\n");
    for header in ["", "# tier: compete\n", "true\n# tier: default\n"] {
        write("run/tests/e.sh", header);
        assert!(choose().unwrap_err().contains("run/tests/e.sh declares no valid tier"), "{header}");
    }
}

#[test]
fn the_runner_sees_the_prerequisites_of_each_rust_test() {
    let written = read(root(), "grep -rh '^ *needs!(' src tests/it").unwrap();
    let seen = read(root(), "declared_rust_tests").unwrap();
    let with_needs = seen.lines().filter(|line| line.split_whitespace().count() > 2);
    assert_eq!(with_needs.count(), written.lines().count(), "needs! must be the first line of a test");
}
