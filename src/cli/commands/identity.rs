//! Commands for a client's identity and tenant.

pub(crate) mod clients;
pub(crate) mod context;
pub(crate) mod enrol;
pub(crate) mod renew;
pub(crate) mod tenant;
pub(crate) mod usage_report;
pub(crate) mod whoami;
