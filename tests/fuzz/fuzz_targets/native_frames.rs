//! Fuzz target for the frames of native clients and of bridges.

#![no_main]

#[path = "../checks/native_frames.rs"]
mod check;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    check::check(data);
});
