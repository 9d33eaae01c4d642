//! Commands for operators.

pub(crate) mod backup;
pub(crate) mod check;
pub(crate) mod fabric;
pub(crate) mod pki;
pub(crate) mod reload;
pub(crate) mod revoke;
pub(crate) mod run;
