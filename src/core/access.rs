//! Trust: who a certificate is, what the signed bundle says, and which names belong to whom.

pub mod bundle;
pub mod identity;
pub mod naming;
pub mod pem;
pub mod sink;
