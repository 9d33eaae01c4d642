//! State that the sessions of all clients share: parked MQTT sessions, expiring certificates, and the limit of busy polling.

pub mod ending;
pub mod parking;
pub(crate) mod polling;
