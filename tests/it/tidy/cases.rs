//! Tables of attacks, cases and promises in `tests/README.md`. All tests that they name must exist.

use std::collections::BTreeSet;

use super::{files, report, root, scan, text};

const DOCUMENT: &str = "tests/README.md";

/// Returns the names of all test functions, and of all functions in test files.
pub(crate) fn every_test() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for source in scan::sources() {
        for (at, _) in source.text.match_indices("fn ") {
            let rest = &source.text[at + 3..];
            let name: String = rest.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect();
            // Code that is blank in `production` belongs to tests.
            if !source.production[at..].starts_with("fn ") {
                names.insert(name);
            }
        }
    }
    names
}

pub(crate) fn sources_of(directory: &str) -> Vec<String> {
    files().into_iter().filter(|file| file.starts_with(directory) && file.ends_with(".rs")).collect()
}

/// Returns the first and the last cell of every row of the table under a heading.
pub(super) fn rows(document: &str, heading: &str) -> Vec<(String, String)> {
    let (_, section) = document.split_once(heading).unwrap_or_else(|| panic!("there is no heading {heading:?}"));
    let section = section.split("\n## ").next().unwrap();
    let table = section.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| ---"));
    let cells = table.skip(1).map(|line| line.trim_matches('|').split(" | ").map(str::trim).collect::<Vec<_>>());
    cells.map(|cells| (cells[0].to_owned(), (*cells.last().unwrap()).to_owned())).collect()
}

#[test]
fn tests_that_the_tables_name_exist() {
    let document = text(DOCUMENT).unwrap();
    let tests = every_test();
    let mut breaches = Vec::new();
    for heading in ["\n## Attacks\n", "\n## Cases\n", "\n## Promises\n"] {
        let rows = rows(&document, heading);
        assert!(rows.len() > 10, "{heading}: {} rows", rows.len());
        for (row, cell) in rows {
            for name in cell.split('`').skip(1).step_by(2) {
                let is_there = if name.contains('/') { root().join(name).is_file() } else { tests.contains(name) };
                if !is_there {
                    breaches.push(format!("{DOCUMENT}: row {row}: there is no test {name}"));
                }
            }
        }
    }
    report("tables name tests that exist", &breaches);
}

#[test]
fn every_attack_has_a_row_of_tests() {
    let numbers = |document: &str, heading: &str| -> Vec<String> {
        rows(&text(document).unwrap(), heading).into_iter().map(|(number, _)| number).collect()
    };
    assert_eq!(numbers("docs/reference/security.md", "\n## The attacks\n"), numbers(DOCUMENT, "\n## Attacks\n"));
}

/// Each case that any file names must have a row.
#[test]
fn cases_that_files_name_have_a_row() {
    let document = text(DOCUMENT).unwrap();
    let rows: BTreeSet<String> = rows(&document, "\n## Cases\n").into_iter().map(|(case, _)| case).collect();
    let mut breaches = Vec::new();
    for file in files() {
        let Some(text) = text(&file) else { continue };
        for word in text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-') {
            let number = word.strip_prefix("RB-").or_else(|| word.strip_prefix("FB-"));
            if number.is_some_and(|number| number.parse::<u32>().is_ok()) && !rows.contains(word) {
                breaches.push(format!("{file}: {word} has no row in {DOCUMENT}"));
            }
        }
    }
    report("cases", &breaches);
}
