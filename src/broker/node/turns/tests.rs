use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use glocal_core::access::bundle::Section;
use glocal_core::tenant::Tenants;

use super::*;
use crate::fixtures::tenant;

/// Returns turns with a single place.
fn single() -> Turns {
    assert_eq!(TURN_PLACES_SPARE, 1);
    Turns::new(0)
}

fn poll<F: Future>(task: &mut Pin<Box<F>>) -> Poll<F::Output> {
    task.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Returns true if a new connection gets a place.
fn has_place(turns: &Turns) -> bool {
    let mut task = Box::pin(turns.run(async {}));
    poll(&mut task).is_pending() && poll(&mut task).is_ready()
}

#[test]
fn a_connection_that_ends_panics_or_is_dropped_gives_its_place_back() {
    let turns = single();
    assert!(has_place(&turns) && has_place(&turns), "after one that has ended");
    let mut dropped = Box::pin(turns.run(pending::<()>()));
    assert!(poll(&mut dropped).is_pending() && !has_place(&turns), "it has the only place");
    drop(dropped);
    assert!(has_place(&turns), "after one that was dropped with a place");
    let mut failing = Box::pin(turns.run(async { panic!("on purpose") }));
    assert!(poll(&mut failing).is_pending());
    assert!(catch_unwind(AssertUnwindSafe(|| poll(&mut failing))).is_err());
    assert!(has_place(&turns), "after one that has panicked");
    drop(failing);
    let mut first = Box::pin(turns.run(async {}));
    let mut second = Box::pin(turns.run(pending::<()>()));
    assert!(poll(&mut first).is_pending() && poll(&mut second).is_pending());
    drop(second);
    assert!(poll(&mut first).is_ready() && has_place(&turns), "after one that was dropped while it waited");
    let order = turns.0.lock();
    assert!(format!("{order:?}").contains("admitted: 0"), "no place was given back twice: {order:?}");
}

#[test]
fn an_event_during_a_turn_leads_to_another_turn() {
    let turns = single();
    let mut task = Box::pin(turns.run(async {
        pause().await;
        pause().await;
        7
    }));
    // The first poll requests a place, and each pause ends a turn.
    assert!((0..3).all(|_| poll(&mut task).is_pending()));
    assert_eq!(poll(&mut task), Poll::Ready(7));
}

/// Returns the number of turns that the connections of two tenants had, of 1,500 in total. All turns have the same
/// length.
fn shares(connections: [usize; 2], weights: [u32; 2]) -> [usize; 2] {
    const TURN: Duration = Duration::from_micros(200);
    let sections = ["one", "two"].into_iter().zip(weights).map(|(name, weight)| {
        let id = tenant(name);
        Arc::new(Section { weight, ..Section::new(id, [0; 32]) })
    });
    let tenants = Tenants::new(sections);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let turns = single();
    let total = Arc::new(AtomicUsize::new(0));
    let counts: [Arc<AtomicUsize>; 2] = Default::default();
    runtime.block_on(async {
        let mut tasks = tokio::task::JoinSet::new();
        for ((name, count), connections) in ["one", "two"].into_iter().zip(&counts).zip(connections) {
            for _ in 0..connections {
                let tenant = Arc::clone(tenants.by_id(name).unwrap());
                let count = Arc::clone(count);
                let total = Arc::clone(&total);
                tasks.spawn(turns.run(async move {
                    pay_as(&tenant);
                    while total.fetch_add(1, Ordering::Relaxed) < 1_500 {
                        let began = Instant::now();
                        while began.elapsed() < TURN {}
                        count.fetch_add(1, Ordering::Relaxed);
                        pause().await;
                    }
                }));
            }
        }
        tasks.join_all().await;
    });
    counts.map(|count| count.load(Ordering::Relaxed))
}

#[test]
fn a_tenant_with_a_hundred_busy_connections_has_one_share() {
    // Turns are paid by the clock. On a busy machine, a tenant also pays for the time of other processes.
    let checks_bounds = std::env::var("CHECK_BOUNDS").is_ok_and(|value| value == "1");
    let [one, two] = shares([1, 100], [1, 1]);
    assert!(one * 10 > two && two * 10 > one, "{one} and {two} turns");
    if checks_bounds {
        assert!(one * 3 > two * 2 && two * 3 > one * 2, "{one} and {two} turns");
    }
    let [one, two] = shares([10, 10], [4, 1]);
    assert!(one > two, "{one} and {two} turns");
    if checks_bounds {
        assert!(one > two * 3 && one < two * 5, "{one} and {two} turns");
    }
}
