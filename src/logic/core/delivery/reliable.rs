//! Reliable delivery of `ctrl` and `bulk` messages from broker to broker, end to end.
//!
//! The *origin*, at which a message enters, numbers the messages of a (tenant, class) in one sequence. It keeps each
//! message until every target broker has acknowledged it ([`outgoing`]). Each copy carries the distance to the previous
//! message for the same target that may still be missing there. So a target delivers in sequence even if copies take
//! different paths, and drops duplicates ([`incoming`]). A window per target, in bytes, slows only the publishers of
//! that tenant in that class (`window`).
//!
//! While origin and target run, each message is delivered exactly once and in order. All stored state is bounded. Time
//! is an argument, and messages are opaque here.

mod budget;
pub mod incoming;
pub mod outgoing;
mod window;

pub use budget::Budget;

#[cfg(test)]
mod tests;
