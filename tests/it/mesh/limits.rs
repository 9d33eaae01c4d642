//! Limits on rates, memory and connections.

mod full;
mod memory;
mod rates;
mod reserved;
mod slow;
mod terms;
