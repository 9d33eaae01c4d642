//! Limits for enrolment, in which a broker or client gets its certificate with a token, and for the renewal of certificates.

/// Longest validity of a token, in seconds. A token is a password that people paste into chats and scripts.
pub const TOKEN_SECONDS_MAX: i64 = 30 * 86_400;
/// Time for which the record of an expired token is kept, in seconds. It lists the agents that the token has enrolled.
pub const TOKEN_RECORD_SECONDS: i64 = 90 * 86_400;
/// Maximum number of uses of one token. Each use counts the earlier ones.
pub const TOKEN_USES_MAX: u32 = 10_000;
/// Maximum number of recorded tokens by the administrators of one tenant. It bounds their part of the controller's disk.
pub const TENANT_TOKENS_MAX: usize = 5_000;
/// Maximum number of uses of all these tokens together.
pub const TENANT_TOKEN_USES_MAX: u64 = 20_000;
/// Time after its expiry in which a certificate can still be renewed, in seconds. Devices are switched off for months.
pub const RENEWAL_GRACE_SECONDS: i64 = 90 * 86_400;
/// Maximum number of connections on `enroll_port` whose peers are not known yet.
pub const ENROLL_CONNECTIONS_MAX: usize = 512;
/// Maximum number of requests in one queue of the controller: for example the enrolments of one tenant, or its renewals. A tenant
/// thus holds only a part of the connections, and the last request is answered within its time limit.
pub const ENROLL_QUEUE_REQUESTS_MAX: usize = 64;
/// Largest body of a request on `enroll_port`, in bytes. A certificate request with an RSA key of 8192 bits takes 3 KiB.
pub const ENROLL_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Longest time for which the controller holds back its answer to a broker that has the newest bundle, in seconds. Proxies close
/// silent connections after a minute.
pub const FETCH_WAIT_SECONDS: u64 = 50;
/// Longest pause after which a broker sends its next call on the connection of the last one, in seconds.
pub const KEPT_CALL_IDLE_SECONDS_MAX: u64 = 45;
/// Age from which a broker does not use that connection again, in seconds. A new one checks the controller's name and certificate anew.
pub const KEPT_CALL_AGE_SECONDS_MAX: u64 = 1_200;
/// Longest time after its start in which a controller waits for a neighbour's bundle, in seconds. Its own may be from a backup.
pub const CONTROLLER_SETTLE_SECONDS: u64 = 60;
/// Time before the end of a region CA or a bundle key from which the controller warns, in seconds. Every certificate can then
/// be renewed in its own time.
pub const AUTHORITY_WARNING_SECONDS: i64 = 365 * 86_400;
/// Largest head of a request on `enroll_port`, in bytes. It is the least that the HTTP library allows.
pub const ENROLL_HEAD_BYTES_MAX: usize = 8 * 1024;
/// Largest answer of a controller, in bytes: a bundle in base64, with its addresses.
pub const ENROLL_ANSWER_BYTES_MAX: usize = 2 * super::BUNDLE_BYTES_MAX;
/// Largest input with a token, in bytes. The token may be part of a mail.
pub const TOKEN_INPUT_BYTES_MAX: u64 = 64 * 1024;
/// Largest lead of a certificate's start over an agent's clock that needs no renewal, in seconds. Brokers judge the certificate by
/// their own clocks, and that of a device may be off by an hour of daylight saving time.
pub const CERTIFICATE_AHEAD_SECONDS_MAX: i64 = 2 * 3_600;
/// Longest stem of a name that a command makes, in bytes. It leaves room for a number within the 63 bytes of a name.
pub const NAME_STEM_BYTES_MAX: usize = 56;
/// Longest pause of an agent between two attempts to renew, in seconds. It has a month for them.
pub const RENEWAL_PAUSE_SECONDS_MAX: i64 = 3_600;
/// The same while its certificate has expired, because the agent is then out of service.
pub const EXPIRED_PAUSE_SECONDS_MAX: i64 = 15;
/// Longest pause of a broker after a failed call to its controller, in seconds. Commands wait ten seconds for brokers.
pub const FETCH_PAUSE_SECONDS_MAX: u64 = 8;
/// Maximum number of keys of one agent that the controller gives to senders of sealed messages. Each use of a token adds one.
pub const AGENT_KEYS_MAX: usize = 8;
/// Time for which a sender uses the controller's answer about a recipient, in seconds. A revoked key gets messages for this long.
pub const ADDRESS_BOOK_SECONDS: i64 = 300;
/// Maximum number of these answers that a sender keeps. For further names it asks each time.
pub const ADDRESS_BOOK_NAMES_MAX: usize = 16_384;
/// Longest life of a client's certificate that a plan can allow, in days. A region CA lasts one day more.
pub const LONG_LIFE_DAYS_MAX: u32 = 1_825;
/// Longest time before its end in which a client's certificate counts as ending, in seconds.
pub const ENDING_SECONDS_MAX: i64 = 60 * 86_400;
/// Time for which a broker remembers a client that has connected with an ending certificate, in seconds. Many devices connect once a day.
pub const ENDING_MEMORY_SECONDS: u64 = 25 * 3_600;
/// Maximum number of these clients that a broker remembers for one tenant. Those with an open connection count in any case.
pub const ENDING_REMEMBERED_MAX: usize = 1_024;
/// Maximum number of these clients that a report names for one tenant.
pub const ENDING_NAMES_MAX: usize = 20;
/// Largest file with the names of devices, in bytes: 100,000 rows of a spreadsheet.
pub const NAME_LIST_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Largest bundle that a broker gives back to a restored controller, in bytes. The controller holds one of each broker in memory.
pub const RETURNED_BUNDLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Pause before the controller reads such a bundle, in milliseconds. Each makes it read its own, so a broker must not send many.
pub const RETURNED_BUNDLE_PAUSE_MS: u64 = 500;
/// Time after a restore from which the controller warns of the brokers that it has not heard, in seconds. Most return within minutes.
pub const UNHEARD_WARNING_SECONDS: i64 = 86_400;
