//! Prefixes of the subjects of the JetStream protocol, in their form without a domain.

/// Beginning of all names of the JetStream protocol.
pub const STREAMS_PREFIX: &str = "$JS.";

/// Beginning of the names of requests.
pub const API_PREFIX: &str = "$JS.API.";

/// Beginning of the names to which clients send acknowledgements.
pub const ACK_PREFIX: &str = "$JS.ACK.";

/// Beginning of the names under which a session's broker speaks to the home about the session's pulls.
pub const FLOW_PREFIX: &str = "$JS.FC.";
