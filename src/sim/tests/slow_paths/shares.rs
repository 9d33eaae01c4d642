//! The oracle for fairness. It draws a tree of brokers, lines that their edges share, weights, message sizes and
//! outages.
//!
//! - **Shares.** Each load gets its weighted max-min share, see [`max_min`].
//! - **Admission.** A large reliable message arrives, although floods keep the queues of its edge full.
//! - **Outages.** A frozen broker delays no message for the others.

mod case;
mod cases;
mod max_min;

use crate::random::Random;
use case::Case;

#[test]
fn each_tenant_gets_its_share_of_edges_and_lines() {
    let mut failed = Vec::new();
    for seed in crate::tests::shifted(0..crate::tests::seeds()) {
        let mut random = Random::new(seed);
        let case = Case::draw(&mut random);
        if let Err(figures) = case.run(&mut random) {
            println!("seed {seed}: {case:?} {figures}");
            failed.push(seed);
        }
    }
    let replay = "TEST_SEED=<seed> GLOCAL_SIM_SEEDS=1 cargo test -p glocal-sim --lib each_tenant_gets_its_share";
    assert!(failed.is_empty(), "{} seeds failed: {failed:?}\nreplay: {replay}", failed.len());
}
