//! Certificates and signed rules, and their changes.

mod own_ca;
mod refused_files;
mod reload;
mod renewal;
mod resign;
mod revocation;
mod roots;
mod tenant;
