//! Fuzz target for the packets of MQTT.

#![no_main]

#[path = "../checks/mqtt_packets.rs"]
mod check;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    check::check(data);
});
