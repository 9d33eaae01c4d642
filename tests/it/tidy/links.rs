//! Links and references. A reader of the repository must be able to follow each of them.

use std::collections::{BTreeMap, BTreeSet};

use super::{files, report, text};

/// This file has dead links as examples.
const OWN_FILE: &str = "tests/it/tidy/links.rs";
/// Names of working papers, which are not in the repository.
const PAPERS: &[&str] = &["DESIGN", "HOUSE"];
/// Words that cite a tracker or a diary if a number follows them.
const NUMBERED: &[&str] = &["issue", "issues", "finding", "findings"];

/// Paths of all files and folders, each with its anchors. Only Markdown files have anchors.
struct Targets(BTreeMap<String, BTreeSet<String>>);

impl Targets {
    fn new(files: &[(String, String)]) -> Self {
        let mut targets = BTreeMap::new();
        for (file, text) in files {
            for (at, _) in file.match_indices('/') {
                targets.insert(file[..at].to_owned(), BTreeSet::new());
            }
            targets.insert(file.clone(), if file.ends_with(".md") { anchors(text) } else { BTreeSet::new() });
        }
        Self(targets)
    }

    /// Returns true if `link` leads from `folder` to a path, and to its anchor if the link has one.
    fn has(&self, folder: &str, link: &str) -> bool {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let mut parts = Vec::new();
        for part in folder.split('/').chain(path.split('/')) {
            match part {
                "" | "." => {}
                ".." if parts.pop().is_some() => {}
                _ => parts.push(part),
            }
        }
        self.0.get(&parts.join("/")).is_some_and(|anchors| anchor.is_empty() || anchors.contains(anchor))
    }
}

/// Returns a page with the same lines, but without the text of its fenced blocks.
fn without_blocks(page: &str) -> String {
    let mut prose = String::new();
    let mut is_fenced = false;
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if !is_fenced {
            prose.push_str(line);
        }
        prose.push('\n');
    }
    prose
}

/// Returns the anchors of a page's headings, as GitHub makes them. A repeated heading gets `-1`, `-2` and so on.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in without_blocks(page).lines().filter(|line| line.starts_with('#')) {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let plain: String = heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
        let mut anchor = plain.clone();
        let mut repeats = 0;
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
        anchors.insert(anchor);
    }
    anchors
}

/// Returns the targets of the links and images in a line of Markdown, except those on other sites.
fn links(line: &str) -> Vec<String> {
    let prose: String = line.split('`').step_by(2).collect();
    let inline = prose.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    let defined = prose.strip_prefix('[').and_then(|rest| rest.split_once("]: ")).map(|(_, target)| target.trim());
    inline.chain(defined).filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// Returns the names of Markdown files in a line of any language, with their anchors. Patterns and absolute paths are
/// left out.
fn named_pages(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"-_./#*${}:".contains(c));
    words.map(|word| word.trim_end_matches(['.', ':'])).filter(|word| {
        let path = word.split('#').next().unwrap();
        path.len() > ".md".len()
            && path.ends_with(".md")
            && !path.starts_with('/')
            && !path.contains(['*', '$', '{', ':'])
    })
}

/// Returns the first citation of a working paper, an issue or a finding in a line.
fn citation(line: &str) -> Option<String> {
    if let Some(paper) = line.split(|c: char| !c.is_alphanumeric() && c != '_').find(|word| PAPERS.contains(word)) {
        return Some(paper.to_owned());
    }
    let words: Vec<&str> = line.split_whitespace().collect();
    let is_citation = |pair: &&[&str]| {
        NUMBERED.contains(&pair[0].trim_start_matches('(').to_lowercase().as_str())
            && pair[1].trim_start_matches('#').starts_with(|c: char| c.is_ascii_digit())
    };
    words.windows(2).find(is_citation).map(|pair| pair.join(" "))
}

/// Returns true for a saved file of a release. It names the pages of its time, and must not change.
fn is_of_a_release(file: &str) -> bool {
    file.strip_prefix("tests/samples/").is_some_and(|path| path.contains('/'))
}

/// Returns one line for each link or reference that leads nowhere. `files` are paths with their texts.
fn dead_ends(files: &[(String, String)]) -> Vec<String> {
    let targets = Targets::new(files);
    let mut breaches = Vec::new();
    for (file, text) in files.iter().filter(|(file, _)| file != OWN_FILE && !is_of_a_release(file)) {
        let (folder, name) = file.rsplit_once('/').unwrap_or(("", file));
        let mut dead = BTreeSet::new();
        if file.ends_with(".md") {
            for (number, line) in without_blocks(text).lines().enumerate() {
                for link in links(line) {
                    let whole = if link.starts_with('#') { format!("{name}{link}") } else { link.clone() };
                    if !targets.has(folder, &whole) {
                        dead.insert((number, link));
                    }
                }
            }
        }
        for (number, line) in text.lines().enumerate() {
            // Text names a page from its own folder, from the root, or from `docs`. Generators name it from their
            // reference page.
            let is_there =
                |page: &&str| [folder, "", "docs", "docs/reference"].iter().any(|from| targets.has(from, page));
            dead.extend(named_pages(line).filter(|page| !is_there(page)).map(|page| (number, page.to_owned())));
            dead.extend(citation(line).map(|cited| (number, cited)));
        }
        breaches.extend(dead.iter().map(|(number, target)| format!("{file}:{}: {target}", number + 1)));
    }
    breaches
}

#[test]
fn links_and_references_lead_into_the_repository() {
    let files: Vec<_> = files().into_iter().map(|file| (file.clone(), text(&file).unwrap_or_default())).collect();
    report("these links and references lead to nothing in the repository", &dead_ends(&files));
}

#[test]
fn a_dead_end_would_be_found() {
    let check = |file: &str, text: &str| {
        let page = "# A `b_c`, d\n## Twice\n## Twice\n```sh\n# comment\n```\n";
        dead_ends(&[("docs/A.md".to_owned(), page.to_owned()), (file.to_owned(), text.to_owned())])
    };
    for good in ["[a](docs/A.md#a-b_c-d)", "[`a`](docs/A.md#twice-1)", "# Own\n[a](#own) [b](docs)", "`[a](b)`"] {
        assert!(check("README.md", good).is_empty(), "{good}");
    }
    for bad in ["[a](A.md)", "[a](docs/A.md#comment)", "[a](#own)", "![a](a.svg)", "[a]: b", "[a](../docs)", "B.md"] {
        assert_eq!(check("README.md", bad).len(), 1, "{bad}");
    }
    for good in ["// `docs/A.md`, A.md#twice.", "// docs/*.md", "// https://example.org/B.md", "// issue a leaf"] {
        assert!(check("src/a.rs", good).is_empty(), "{good}");
    }
    for bad in ["// docs/B.md.", "// docs/A.md#b", "// (DESIGN section 3)", "// (issue 18)", "// Finding 25"] {
        assert_eq!(check("src/a.rs", bad).len(), 1, "{bad}");
    }
}
