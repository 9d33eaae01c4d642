//! The manual's table of contents. A page that it lacks is missing from the book and from its search.

use super::{files, report, text};

const SUMMARY: &str = "docs/SUMMARY.md";

/// Returns one line for each page that the summary does not list exactly once. `pages` are paths from the root.
fn misplaced(summary: &str, pages: &[String]) -> Vec<String> {
    let mut breaches = Vec::new();
    for page in pages {
        let path = page.strip_prefix("docs/").map_or_else(|| format!("../{page}"), str::to_owned);
        let entries = summary.matches(&format!("]({path})")).count();
        if entries != 1 {
            breaches.push(format!("{page} has {entries} entries"));
        }
    }
    breaches
}

#[test]
fn every_page_is_in_the_summary() {
    let pages: Vec<String> = files().into_iter().filter(|file| file.ends_with(".md") && file != SUMMARY).collect();
    report("each page needs one entry in docs/SUMMARY.md", &misplaced(&text(SUMMARY).unwrap(), &pages));
}

#[test]
fn a_missing_or_repeated_page_would_be_found() {
    let summary = "- [a](A)\n  - [b](B)\n- [b](B)\n- [c](../README)\n";
    let pages = ["docs/A", "docs/B", "README", "docs/README"].map(str::to_owned);
    assert_eq!(misplaced(summary, &pages), ["docs/B has 2 entries", "docs/README has 0 entries"]);
}
