//! Runs the same application script on one broker and on a random mesh. The applications must observe the same.
//!
//! Each step waits only for its causes, never for the mesh to settle. A difference must be one that the manual lists.

use std::collections::BTreeSet;

use super::{seeds, shifted};
use crate::oracle::{Violation, ensure};
use crate::random::Random;

mod apps;
mod layout;
mod scenes;

use apps::Apps;
use layout::{AVOIDED, EXCUSES, Layout};
use scenes::{Observation, Script};

const MANUAL: &str = include_str!("../../../docs/concepts/mesh.md");

/// Returns the numbers of the observations that had to be equal, and of those that an exception has excused.
fn compare(seed: u64) -> Result<[usize; 2], Violation> {
    let mut random = Random::new(seed);
    let layout = Layout::draw(&mut random);
    let script = Script::draw(&mut random, &layout);
    let expected = script.run(Apps::at_one_broker(seed)?, &layout)?;
    let found = script.run(Apps::in_mesh(&layout, seed)?, &layout)?;

    let mut counts = [0; 2];
    ensure!(expected.len() == found.len(), "{} observations in place of {}", found.len(), expected.len());
    for (expected, Observation { scene, result, exception }) in expected.iter().zip(found) {
        ensure!(!expected.result.is_empty(), "{scene} has no result at one broker");
        ensure!(exception.is_none_or(|row| EXCUSES.contains(&row)), "{scene} has the unknown exception {exception:?}");
        let is_same = result == expected.result;
        ensure!(is_same || exception.is_some(), "{scene}: {result:?}, at one broker {:?}; {layout:?}", expected.result);
        counts[usize::from(!is_same)] += 1;
    }
    Ok(counts)
}

#[test]
fn applications_observe_the_same_on_a_mesh_as_at_one_broker() {
    let [mut same, mut excused] = [0; 2];
    for seed in shifted(0..seeds()) {
        let counts = compare(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        same += counts[0];
        excused += counts[1];
    }
    println!("{same} observations are the same, and {excused} differ as documented");
    assert!(same > 4 * excused, "{same} {excused}");
}

#[test]
fn a_first_reply_waits_for_the_inboxes_of_the_broker_to_which_its_caller_has_moved() {
    // In this seed, the caller moves at once, and its new broker is four hops away.
    compare(1_825).unwrap();
}

#[test]
fn the_manual_lists_exactly_the_exceptions_of_the_scripts() {
    let (_, section) = MANUAL.split_once("## Differences from one broker").unwrap();
    let table = section.lines().skip_while(|line| !line.starts_with("| ---")).skip(1);
    let rows: BTreeSet<&str> = table.map_while(|line| line.split('|').nth(1)).map(str::trim).collect();
    assert_eq!(rows, EXCUSES.into_iter().chain(AVOIDED).collect());
}

/// Returns the bytes on a site's edge, after this many clients of the other two brokers have called a service at the
/// hub.
fn bytes_of_site(confines_sites: bool, callers: usize) -> u64 {
    let mut apps = Apps::in_mesh(&Layout::star_with_site(confines_sites), 1).unwrap();
    // The site has a publisher and the hub a subscriber, so the site follows the hub's list.
    let [service, device] = [0, 2].map(|node| apps.connect(node));
    apps.subscribe(service, "job", "");
    apps.flush(service).unwrap();
    apps.publish(device, "job", "", "live", "reading");
    assert!(apps.next(service, "job").unwrap().is_some());

    let callers: Vec<_> = (0..callers).map(|number| apps.connect(number % 2)).collect();
    for (number, caller) in callers.iter().copied().enumerate() {
        apps.subscribe(caller, &format!("_INBOX.c{number}.*"), "");
        apps.publish(caller, "job", &format!("_INBOX.c{number}.1"), "live", "request");
        let request = apps.next(service, "job").unwrap().unwrap();
        apps.publish(service, &request.reply, "", "live", "reply");
        assert!(apps.next(caller, &request.reply).unwrap().is_some());
    }
    apps.settle().unwrap();
    for caller in callers {
        apps.close(caller);
    }
    apps.settle().unwrap();
    apps.bytes_written(1)
}

#[test]
fn inboxes_at_other_brokers_cost_a_site_nothing() {
    for confines_sites in [false, true] {
        assert_eq!(bytes_of_site(confines_sites, 40), bytes_of_site(confines_sites, 2), "confined: {confines_sites}");
    }
}
