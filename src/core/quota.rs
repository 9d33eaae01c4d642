//! Shares of a broker: how much rate, memory and processor time a tenant or a stranger may use.

pub mod busy_poll;
pub mod handshakes;
pub mod memory;
pub mod places;
pub mod rate;
pub mod turns;
pub mod work;
