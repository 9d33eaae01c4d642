//! Checks of the rules for the source code: layers, import circles, dependencies, limits, the deny catalogue, links,
//! the summary, and files.
//!
//! Each test collects all violations before it fails, one per line, with file and line number. Exceptions are lists in
//! the tests, each with a reason.
//!
//! tier: complete

mod cases;
mod catalogue;
mod circles;
mod declarations;
mod errors;
mod layers;
mod links;
mod promises;
mod repository;
mod scan;
mod summary;
mod vocabulary;
mod writes;

pub(crate) use cases::{every_test, sources_of};

use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the sorted paths of all files in the repository: those that git tracks or would add. Without git, as in an
/// unpacked archive, all files except build results.
fn files() -> Vec<String> {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output();
    let mut files: Vec<String> = match listed {
        Ok(output) if output.status.success() && root().join(".git").exists() => String::from_utf8(output.stdout)
            .expect("file names are UTF-8")
            .split('\0')
            .filter(|name| !name.is_empty() && root().join(name).is_file())
            .map(str::to_owned)
            .collect(),
        _ => {
            let mut found = Vec::new();
            walk(root(), &mut found);
            found.iter().map(|path| path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned()).collect()
        }
    };
    files.sort();
    files.dedup();
    assert!(files.iter().any(|f| f == "Cargo.toml"), "the listing has no Cargo.toml: {files:?}");
    files
}

fn walk(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if path.is_dir() {
            if !["target", ".git", ".state", "node_modules", ".venv"].contains(&name.as_str()) {
                walk(&path, found);
            }
        } else {
            found.push(path);
        }
    }
}

/// Returns the text of a file, or `None` if it is not text.
pub(crate) fn text(file: &str) -> Option<String> {
    String::from_utf8(std::fs::read(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))).ok()
}

/// Fails with one line per violation.
fn report(rule: &str, breaches: &[String]) {
    assert!(breaches.is_empty(), "{rule}:\n  {}\n", breaches.join("\n  "));
}
