//! Rules for files in the repository: the top level, no keys, and strict scripts.

use std::collections::BTreeSet;

use super::{declarations, files, report, text};

/// Entries of the top level, except dot files.
const TOP: &[&str] = &[
    "CHANGELOG.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "certs",
    "docs",
    "mesh-configs",
    "run",
    "src",
    "tests",
];

#[test]
fn the_top_level_matches_the_map() {
    let found: BTreeSet<String> = files()
        .iter()
        .filter_map(|file| file.split('/').next())
        .filter(|entry| !entry.starts_with('.'))
        .map(str::to_owned)
        .collect();
    let wanted: BTreeSet<String> = TOP.iter().map(|entry| (*entry).to_owned()).collect();
    assert_eq!(found, wanted);
}

/// No test builds this program, and its benchmark builds it with `--locked`.
#[test]
fn the_load_for_zenohd_locks_this_version() {
    let lock = text("tests/bench/zenoh-load/Cargo.lock").unwrap();
    for name in ["glocal-core", "glocal-load"] {
        let entry = format!("name = \"{name}\"\nversion = \"{}\"", env!("CARGO_PKG_VERSION"));
        assert!(lock.contains(&entry), "run 'cargo update --workspace' in tests/bench/zenoh-load");
    }
}

/// A private key is its header line followed by a line of base64. Sources may contain the header's words alone.
#[test]
fn no_private_key_is_committed() {
    let breaches: Vec<String> = files().into_iter().filter(|f| text(f).is_some_and(|t| has_key(&t))).collect();
    report("private keys are never committed", &breaches);
}

fn has_key(text: &str) -> bool {
    let (begin, end) = ("-----BEGIN ", concat!("PRIVATE", " KEY-----"));
    let base64 = |line: &str| {
        let line = line.trim().trim_end_matches("\\n");
        line.len() >= 40 && line.bytes().all(|b| b.is_ascii_alphanumeric() || b"+/=".contains(&b))
    };
    let lines: Vec<&str> = text.lines().collect();
    lines.windows(2).any(|pair| pair[0].contains(begin) && pair[0].contains(end) && base64(pair[1]))
}

#[test]
fn a_key_would_be_found() {
    let header = concat!("-----BEGIN EC PRIVATE", " KEY-----");
    assert!(has_key(&format!("{header}\n{}\n", "Ab0+".repeat(16))));
    assert!(!has_key(&format!("a file that begins with {header}\nis a key\n")));
}

/// Some sources are not compiled with the workspace, for example a load program outside it. Its missing modules would
/// not be noticed.
#[test]
fn modules_lie_where_their_paths_say() {
    let mut breaches = Vec::new();
    let mark = concat!("#[pa", "th = \"");
    for file in files().into_iter().filter(|f| f.ends_with(".rs")) {
        let (text, home) = (text(&file).unwrap(), super::root().join(&file));
        for (number, line) in text.lines().enumerate() {
            let path = line.trim().strip_prefix(mark).and_then(|rest| rest.strip_suffix("\"]"));
            if let Some(path) = path.filter(|path| !home.parent().unwrap().join(path).is_file()) {
                breaches.push(format!("{file}:{}: there is no {path}", number + 1));
            }
        }
    }
    report("paths of modules", &breaches);
}

#[test]
fn scripts_are_strict_and_can_be_run() {
    use std::os::unix::fs::PermissionsExt as _;
    let mut breaches = Vec::new();
    for file in files().into_iter().filter(|f| f.ends_with(".sh") || f == ".ci/run") {
        let text = text(&file).unwrap();
        if !text.starts_with("#!/usr/bin/env bash\n") {
            breaches.push(format!("{file}: does not begin with #!/usr/bin/env bash"));
        }
        let is_sourced = file.ends_with("lib.sh") || file.starts_with("run/lib/");
        if !text.contains("\nset -euo pipefail\n") && !is_sourced {
            breaches.push(format!("{file}: is not strict: set -euo pipefail"));
        }
        let mode = std::fs::metadata(super::root().join(&file)).unwrap().permissions().mode();
        if mode & 0o111 == 0 && !is_sourced {
            breaches.push(format!("{file}: is not executable"));
        }
        if text.contains(concat!("pk", "ill")) || text.contains(concat!("kill", "all")) {
            breaches.push(format!("{file}: ends processes by name"));
        }
    }
    report("scripts", &breaches);
}

/// The bare command fails if a killed process with the same number has left its shared clock behind.
#[test]
fn scripts_start_faketime_through_its_wrapper() {
    let calls = ["$(faketime ", "faketime -", "faketime now", "(\"faketime\","];
    let is_script = |file: &String| (file.ends_with(".sh") || file.ends_with(".py")) && file != "run/faketime.sh";
    let has_call = |file: &String| text(file).is_some_and(|text| calls.iter().any(|call| text.contains(call)));
    let breaches: Vec<String> = files().into_iter().filter(is_script).filter(has_call).collect();
    report("use run/lib/clock.sh or run/faketime.sh", &breaches);
}

#[test]
fn test_tools_do_not_retry_and_no_test_is_left_out() {
    assert!(text(".config/nextest.toml").unwrap().contains("\nretries = 0\n"));
    let ignored = concat!("#[", "ignore");
    let breaches: Vec<String> =
        files().into_iter().filter(|f| f.ends_with(".rs") && text(f).is_some_and(|t| t.contains(ignored))).collect();
    report("a test that is not run tests nothing", &breaches);
}

/// `.ci/run` fails at once if the machine lacks something, and no package gives a container these.
#[test]
fn the_container_of_each_commit_has_the_rights_that_the_tests_need() {
    let workflow = text(".github/workflows/tests.yml").unwrap();
    let job = workflow.split_once("\n  commit:\n").unwrap().1.split_once("steps:").unwrap().0;
    let declared =
        declarations::read(super::root(), "scripts=$(scripts_of default complete); declared needs $scripts").unwrap();
    let needs: Vec<_> = declared.split_whitespace().collect();
    for (need, option) in
        [("tun", "--device /dev/net/tun"), ("namespaces", "--cap-add SYS_ADMIN"), ("namespaces", "--cap-add NET_ADMIN")]
    {
        assert_eq!(job.contains(option), needs.contains(&need), "{need}: {option}");
    }
}
