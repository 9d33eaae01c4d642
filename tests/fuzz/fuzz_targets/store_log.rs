//! Fuzz target for the store's write-ahead log.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    glocal_store::fuzz::store_log::check(data);
});
