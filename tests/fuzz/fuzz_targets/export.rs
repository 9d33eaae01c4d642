//! Fuzz target for exports, and for a home that opens their rows.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    glocal_store::fuzz::export::check(data);
});
