//! Changes of a running fabric, by the operator or by an administrator of a tenant.

pub(crate) mod actor;
pub(crate) mod client_list;
pub(crate) mod consent;
pub(crate) mod controller;
pub(crate) mod desk;
pub(crate) mod new_broker;
pub(crate) mod ports;
pub(crate) mod reach;
pub(crate) mod revocation;
pub(crate) mod rules;
pub(crate) mod safeguard;
pub(crate) mod sites;
pub(crate) mod tokens;
