//! Fuzz target for the data streams of a bridge.

#![no_main]

#[path = "../checks/slices.rs"]
mod check;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    check::check(data);
});
