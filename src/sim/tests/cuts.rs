//! Cuts of five minutes in random meshes. Every copy is delivered or counted, and no acknowledgement hides a missed
//! stream.
//!
//! Some brokers have no publisher before the cut, so they know the subscribers of others only by their presence.

use std::collections::BTreeSet;

use glocal_core::limits::RELIABLE_GIVE_UP_MS;
use glocal_core::time::Time;

use super::books::Books;
use crate::oracle::{Violation, ensure};

const CUT_MS: u64 = 300_000;
/// Time from the cut in which a message may be in flight, or is kept for a broker that may return.
const UNSETTLED_MS: u64 = RELIABLE_GIVE_UP_MS + 3_000;
/// Time from the cut after which all such messages are counted.
const SETTLED_MS: u64 = UNSETTLED_MS + RELIABLE_GIVE_UP_MS + 12_000;

impl Books {
    /// Lets time pass until `end`, in which `publishers` publish now and then.
    fn pass(&mut self, end: Time, publishers: &[u32]) -> Result<(), Violation> {
        while self.world.now < end {
            self.step(publishers)?;
        }
        Ok(())
    }

    /// Separates at least one broker from the home.
    fn cut(&mut self) {
        let mut others = self.clients.keys().copied().filter(|node| *node != self.home);
        let mut apart = BTreeSet::from_iter(others.next());
        apart.extend(others.filter(|_| self.world.random.chance(40)));
        for edge in 0..self.world.plan.edges.len() {
            let [a, b] = self.world.plan.edges[edge].ends;
            if apart.contains(&a) != apart.contains(&b) {
                self.world.silence_edge(edge, [true, true]);
            }
        }
    }

    /// Checks the answers to the messages so far, and forgets them. Returns the number of their missing copies.
    fn close(&mut self, is_exact: bool) -> Result<u64, Violation> {
        let mut copies = 0;
        for sent in std::mem::take(&mut self.sent) {
            let (subscribers, misses_stream) = self.missing(&sent);
            copies += subscribers as u64 + u64::from(misses_stream);
            let client = &self.world.clients[&sent.client];
            let notices =
                client.unreached.as_ref().and_then(|notices| notices.get(&sent.seq)).cloned().unwrap_or_default();
            let name = &sent.name;
            ensure!(!client.acks.contains(&sent.seq), "{name} has no acknowledgement");
            ensure!(
                !misses_stream || notices.iter().any(|notice| notice.stream),
                "{name} has missed its stream in silence"
            );
            if is_exact {
                let told: Vec<_> = notices.iter().map(|notice| (notice.brokers as usize, notice.stream)).collect();
                ensure!(told == [(subscribers, misses_stream)], "{name} has missed {subscribers} brokers: {notices:?}");
                ensure!(notices.iter().all(|notice| !notice.edge.is_empty()), "no edge is named: {notices:?}");
            }
        }
        Ok(copies)
    }
}

/// Returns the number of copies that were lost in the cut.
fn run(seed: u64) -> Result<u64, Violation> {
    let Some(mut books) = Books::new(seed)? else { return Ok(0) };
    let all: Vec<u32> = books.clients.values().copied().collect();
    let early: Vec<u32> = all.iter().copied().filter(|_| books.world.random.chance(60)).collect();
    early.iter().for_each(|client| books.publish(*client));
    books.rest()?;
    ensure!(books.close(false)? == 0 && books.counted() == 0, "a copy is lost before the cut");

    books.world.active_faults.pace_micros = 150_000;
    let began = books.world.now;
    books.cut();
    books.pass(began.plus_millis(UNSETTLED_MS), &early)?;
    books.pass(began.plus_millis(SETTLED_MS), &[])?;
    let unsettled = books.close(false)?;
    let before = books.counted();
    ensure!(before >= unsettled, "{unsettled} copies are missing at the beginning, and {before} are counted");

    books.pass(began.plus_millis(CUT_MS - 1_000), &all)?;
    books.pass(began.plus_millis(CUT_MS), &[])?;
    let missing = books.close(true)?;
    let counted = books.counted() - before;
    ensure!(counted == missing, "{missing} copies are missing, and {counted} are counted");

    books.world.rest()?;
    all.iter().for_each(|client| books.publish(*client));
    books.rest()?;
    ensure!(books.close(false)? == 0, "a copy is lost after the cut");
    Ok(missing)
}

#[test]
fn in_a_cut_of_five_minutes_the_books_balance() {
    let lost =
        (0..super::seeds() / 6).map(|seed| run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    let lost: u64 = lost.sum();
    println!("{lost} copies were lost and counted");
    assert!(lost > 0);
}
