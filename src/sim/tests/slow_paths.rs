//! Steady loads over links with limited bandwidth. Besides exactly-once delivery in order, four properties must hold:
//!
//! - **No waste.** While nothing is lost, no message crosses an edge twice. A stall loses nothing.
//! - **Fair goodput.** A backlogged tenant's subscribers get its weighted share of the bottleneck.
//! - **Recovery.** After a burst, a stall or a change of the rate, that goodput returns while the load continues.
//! - **Locality.** A slow edge does not delay messages that do not need it.
//!
//! A run continues after a failed check, so that it reports all its figures. `--nocapture` shows those of passed cases.

mod cases;
mod checks;
mod load;
mod routes;
mod scenario;
mod seeds;
mod shares;
