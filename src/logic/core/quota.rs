//! Resource quotas of a broker: the message rate, memory, connections and processor time that a tenant or an
//! unauthenticated peer may use.

pub mod busy_poll;
pub mod handshakes;
pub mod memory;
pub mod places;
pub mod rate;
pub mod turns;
pub mod work;
