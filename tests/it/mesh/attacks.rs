//! Hostile clients and brokers.

mod certificates;
mod clients;
mod dedicated_hostile;
mod entries;
mod floods;
#[cfg(glocal_guards)]
mod guards;
mod hostile_broker;
pub(crate) mod hostile_bundle;
mod hostile_interest;
mod quic;
mod stolen_key;
mod strangers;
mod timing;
