//! Runs the commands of the guide to tiers, whose reader works in a checkout of the repository.

use super::{built_binary, page, shell};
use crate::tidy::{root, text};

pub(super) const TIERS: &str = "docs/start/tiers.md";

#[test]
fn the_guide_to_tiers_shows_the_real_output() {
    needs!("jq");
    // The reader's directory gets links to the repository's folders, so that the page's own files stay outside it.
    let links = format!("ln -s '{}'/{{mesh-configs,run}} .", root().display());
    let preparation = format!("```console\n$ {links}\n$ export MESH_BIN=$(type -P glocal) CHECK_BOUNDS=0\n```\n");
    let mut steps = page::steps(&preparation).unwrap();
    let of_page = page::steps(&text(TIERS).unwrap()).unwrap();
    assert!(!of_page.is_empty(), "{TIERS} has no commands");
    steps.extend(of_page);
    shell::run(&steps, &built_binary()).unwrap_or_else(|failure| panic!("{TIERS}:{failure}"));
}
