//! Prefixes of the subjects of the JetStream protocol, in their form without a domain.

/// Prefix of all subjects of the JetStream protocol.
pub const STREAMS_PREFIX: &str = "$JS.";

/// Prefix of the subjects of API requests.
pub const API_PREFIX: &str = "$JS.API.";

/// Prefix of the subjects to which clients send acknowledgements.
pub const ACK_PREFIX: &str = "$JS.ACK.";

/// Prefix of the flow-control subjects, on which a session's broker informs the home about the session's pulls.
pub const FLOW_PREFIX: &str = "$JS.FC.";
