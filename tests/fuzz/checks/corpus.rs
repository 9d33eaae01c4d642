//! Replay of a fuzz target's corpus in an ordinary test.

use std::path::Path;

/// Checks each file of a target's corpus. `check` returns the number of things that it has decoded, and some files must
/// have any.
pub(crate) fn replay(repository: &Path, target: &str, check: fn(&[u8]) -> usize) {
    let mut decoded = 0;
    for entry in std::fs::read_dir(repository.join("tests/fuzz/corpus").join(target)).unwrap() {
        let path = entry.unwrap().path();
        // After a panic, the last line names the file.
        println!("{}", path.display());
        decoded += check(&std::fs::read(path).unwrap());
    }
    assert!(decoded > 0, "no file of '{target}' decodes, so the fuzzer would begin with nothing");
}
