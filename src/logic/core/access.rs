//! Identity and access control: the principal that a certificate proves, the *bundle* (the signed rules that all
//! brokers enforce), and the tenant to which a subject belongs.

pub mod bundle;
pub mod identity;
pub mod naming;
pub mod pem;
pub mod sink;
