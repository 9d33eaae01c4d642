//! Gives the binary its commit. Emits `--cfg glocal_guards` for the one build in which tests may switch single guards
//! off, as glocal-core's does.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=GLOCAL_GUARDS_BUILD");
    println!("cargo:rerun-if-changed=src/build.rs");
    if std::env::var("GLOCAL_GUARDS_BUILD").as_deref() == Ok("1") {
        let profile = variable("PROFILE");
        assert!(profile == "debug", "GLOCAL_GUARDS_BUILD=1 is for debug builds only, never for {profile}");
        println!("cargo:rustc-cfg=glocal_guards");
        // The tests start thousands of processes. At a fixed address, none of them has to relocate 280,000 pointers
        // first.
        if variable("TARGET").ends_with("-linux-gnu") {
            println!("cargo:rustc-link-arg=-no-pie");
        }
    }
    println!("cargo:rerun-if-env-changed=BUILD_COMMIT");
    let commit = std::env::var("BUILD_COMMIT").ok().or_else(checked_out_commit);
    println!("cargo:rustc-env=BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown commit"));
}

/// Returns a variable that cargo sets for each build script.
fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// Returns the commit of the checkout, and asks cargo to run this script again when it changes.
fn checked_out_commit() -> Option<String> {
    // Unpacked sources may lie inside the repository of another project.
    if !Path::new(".git").exists() {
        return None;
    }
    // Git appends to the log at every move of HEAD. Cargo would rebuild each time for a file that does not exist.
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
