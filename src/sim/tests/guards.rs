//! Checks that the oracle notices a guard that is switched off. An oracle that passes in both cases would prove
//! nothing.
//!
//! Only the guarded build (`GLOCAL_GUARDS_BUILD=1`) has guards that can be switched off.
#![cfg(glocal_guards)]
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

use std::process::Command;

/// Number of seeds in which the oracle must notice a missing guard. A seed ends at its first violation, so this is
/// quick.
const SEEDS_TO_FAIL: &str = "30";

/// Returns the number of seeds that must run to their end. `run/long.sh models` asks for more of them.
fn seeds_to_hold() -> String {
    std::env::var("GLOCAL_SIM_SEEDS").unwrap_or_else(|_| "4".to_owned())
}

/// Runs seeds with some guards off. Returns true if all invariants held, and the output.
fn verdict(off: &str, seeds: &str) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_glocal-sim"))
        .args(["--seeds", seeds, "--keep-going"])
        .env("GLOCAL_GUARDS_OFF", off)
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn with_all_guards_on_promises_hold() {
    let (held, text) = verdict("", &seeds_to_hold());
    assert!(held, "{text}");
}

#[test]
fn a_sender_that_does_not_check_is_seen_on_the_wire() {
    for off in ["edge-sender", "edge-sender,edge-receiver"] {
        let (held, text) = verdict(off, SEEDS_TO_FAIL);
        assert!(!held && text.contains("on an edge that forbids it"), "{off}: {text}");
    }
}

#[test]
fn without_the_receivers_check_forbidden_tenants_have_no_origin_behind_the_edge() {
    // Correct senders check, too. A malicious peer's message of a forbidden tenant has no origin behind the edge.
    let (held, text) = verdict("edge-receiver", &seeds_to_hold());
    assert!(held, "{text}");
}

#[test]
fn a_policy_that_does_not_refuse_is_caught() {
    let (held, text) = verdict("cross-tenant", SEEDS_TO_FAIL);
    assert!(!held && (text.contains("not refused") || text.contains("must have refused")), "{text}");
}

#[test]
fn each_guard_of_an_answer_is_needed() {
    for (off, violation) in [
        ("one-answer", "got a second answer"),
        ("answer-reply", "has the reply subject"),
        ("answer-grant", "after the end of its grant"),
    ] {
        let (held, text) = verdict(off, "3");
        assert!(!held && text.contains(violation), "{off}: {text}");
    }
}
