//! Fuzz target for bundles, and for the requests of administrators.

#![no_main]

#[path = "../checks/bundle.rs"]
mod check;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    check::check(data);
});
