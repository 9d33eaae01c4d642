//! Catalogue of the reasons for refusing an operation or a connection.
//!
//! Each entry has a code, a log text, a metric label and a row in `docs/reference/deny-reasons.md`. A test compares
//! them. Texts are those of Cresco where it has the same reason.
//!
//! The module also has two helpers for the log lines of refusals: [`Access`] and [`Escaped`].

use std::fmt;

use crate::limits::LOG_FIELD_BYTES_MAX;
use crate::name::NameError;

macro_rules! catalogue {
    ($($(#[doc = $doc:literal])+ $variant:ident = $code:literal, $text:literal;)*) => {
        /// Reason for refusing an operation or a connection.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Deny { $($(#[doc = $doc])+ $variant,)* }

        impl Deny {
            /// Every reason, in the order of the catalogue.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the stable code, used as metric label and protocol field.
            pub const fn code(self) -> &'static str {
                match self { $(Self::$variant => $code,)* }
            }

            /// Returns the log text, in which `{own}` stands for the caller's own tenant.
            pub const fn template(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// Returns the documentation: the meaning of the reason, and advice.
            pub const fn doc(self) -> &'static str {
                match self { $(Self::$variant => concat!($($doc),+),)* }
            }
        }
    };
}

catalogue! {
    /// The destination or filter is empty.
    NoDestination = "no-destination", "null/empty destination";
    /// The name is not in the grammar: empty token, control character, space, bad UTF-8, too long or too deep.
    MalformedName = "malformed-name", "malformed destination";
    /// A comma in a qualified name; there are no composite destinations. Publish to each one.
    CompositeDestination = "composite-destination", "composite destination";
    /// The class token of a qualified name is none of live, ctrl, tele, bulk.
    UnknownClass = "unknown-class", "unknown class";
    /// The connection has no identity on a broker that requires one.
    Unidentified = "unidentified", "unidentified principal on secured connection";
    /// The name lies in another tenant's subtree and no grant covers it.
    CrossTenant = "cross-tenant", "cross-tenant namespaced dest (own tenant '{own}')";
    /// The filter spans all tenants, which only a superuser may read.
    AllTenants = "all-tenants", "cross-tenant namespaced dest (own tenant '{own}')";
    /// The inbox belongs to another client of the same tenant.
    InboxOwner = "inbox-owner", "read of peer inbox in region denied";
    /// In a flat fabric, the name is none of those that the tenant may use: `<tenant>`, `<tenant>.…`, the inboxes of
    /// its region and the shared destinations.
    OutsideTenant = "outside-tenant", "outside tenant '{own}' namespace";
    /// A flat name on a broker with `strict = true`. Write `inbox.<region>.<client>` instead of `<region>_<client>`,
    /// and `T.<tenant>.<class>.<name>` for names of another tenant.
    FlatName = "flat-name", "flat name in strict mode";
    /// A subscription with a flat name has ended, because the broker changed to `tenant_namespacing = true`, which does
    /// not map flat names. Set `transition = true` until no client uses them, and subscribe again.
    FlatNameUnmapped = "flat-name-unmapped", "flat names are no longer mapped; set transition = true at the broker";
    /// The flat name could be the inbox of two clients, because regions and clients contain `_`. Write
    /// `inbox.<region>.<client>`.
    AmbiguousFlatName = "ambiguous-flat-name", "flat name could mean two inboxes";
    /// Names that all tenants share take `live` and `tele` only. Otherwise, subscribers of one tenant could delay
    /// publishers of others.
    SharedClass = "shared-class", "shared destinations take live and tele only";
    /// The reply subject belongs to another client of the same tenant.
    ReplyOwner = "reply-owner", "reply subject of another agent";
    /// Only the broker itself writes advisories.
    AdvisoryWrite = "advisory-write", "advisories are written by the node only";
    /// Only the tenant's stores read `$JS.API.>`, `$JS.ACK.>`, `$JS.FC.>`, `$JS.<site>.API.>` and `$JS.<site>.FC.>`,
    /// join the queue groups `$JS` and `$JS.UNKNOWN`, and write the names of copies. Choose another name.
    HomeOnly = "home-only", "reserved for the home of the tenant's streams";
    /// The tenant's own deny list names this.
    DenyList = "deny-list", "denied by the tenant's own rules";
    /// The tenant's own allow list does not name this.
    NotInAllowList = "not-in-allow-list", "not in the tenant's own allow rules";
    /// The tenant of this lane is not allowed on this edge.
    EdgeTenant = "edge-tenant", "tenant not allowed on this edge";
    /// The tenant is not in the signed bundle, or its rules are out of date.
    UnknownTenant = "unknown-tenant", "tenant is not in the fabric, or this broker does not serve it";
    /// The tenant is sealed, and this broker is not one of its members. Connect to a broker in the tenant's
    /// `sealed_at`.
    SealedElsewhere = "sealed-elsewhere", "tenant is sealed, and this broker only relays it";
    /// The tenant is sealed, and the bundle has no copy of its key for this broker's certificate. A controller adds one
    /// within seconds; with copied files, apply the plan again.
    NoKey = "no-key", "this broker lacks the key of the sealed tenant";
    /// This role may not do this.
    Role = "role", "role may not do this";
    /// A limit of the session or the broker is reached; see the documentation of limits.
    Limit = "limit", "limit reached";
    /// The session or its tenant publishes more than it may in messages or bytes per second. Try again when told, or
    /// publish less.
    Rate = "rate-limited", "rate limit exceeded";
    /// A broker or session that must take the message did not keep up for five seconds. Try again later, or publish
    /// less.
    Congested = "congested", "a subscriber or its broker does not keep up";
    /// The message has missed its stream, or all its subscribers, because their broker is out of reach. Subscribers in
    /// reach have it. `glocal edges` shows the cause. Publish it again when the edge is up.
    Unreachable = "unreachable", "a broker that wants the message is out of reach";
    /// The tenant, or the share of the client's name, has no memory left on this broker for a new session, for a
    /// subscription, or for a large message that it sends. Sessions and subscriptions that exist are kept; a session
    /// that has waited for five seconds to send a large message ends. Use fewer sessions, subscriptions and large
    /// messages at once, or allow the tenant more memory.
    Memory = "memory", "no memory left for this tenant";
    /// The payload is larger than the fabric allows.
    PayloadTooLarge = "payload-too-large", "maximum payload exceeded";
    /// The header block is larger than any broker carries. Put large values into the payload.
    HeadersTooLarge = "headers-too-large", "headers are larger than 32768 bytes";
    /// The certificate cannot be parsed.
    CertMalformed = "cert-malformed", "certificate cannot be parsed";
    /// The certificate's subject has no O.
    CertNoTenant = "cert-no-tenant", "certificate has no O";
    /// The certificate's subject has more than one O.
    CertAmbiguousTenant = "ambiguous-tenant", "certificate has more than one O";
    /// The O is neither a UTF8String nor a PrintableString.
    CertStringType = "unsupported-string-type", "certificate O is not a UTF8String or PrintableString";
    /// The O is not a valid tenant id.
    CertBadTenant = "cert-bad-tenant", "certificate O is not a valid tenant id";
    /// The subject has more than one OU or CN.
    CertAmbiguousName = "ambiguous-name", "certificate has more than one OU or CN";
    /// A broker's URI SAN does not equal its OU and CN, or there is more than one.
    CertNodeName = "cert-node-name", "certificate's node name does not match its OU and CN";
    /// The chain does not lead to a root of this fabric, or to an own CA of the client's tenant.
    CertUntrusted = "cert-untrusted", "certificate is not issued by this fabric";
    /// The certificate has expired.
    CertExpired = "cert-expired", "certificate has expired";
    /// The certificate is not valid yet; check the local clock.
    CertNotYetValid = "cert-not-yet-valid", "certificate is not valid yet (check the local clock)";
    /// The certificate may not be used this way.
    CertUsage = "cert-usage", "certificate is not for this use";
    /// The certificate is revoked by the bundle.
    CertRevoked = "cert-revoked", "certificate is revoked";
    /// The issuing CA is trusted, but the bundle does not let it issue this tenant, region or role.
    IssuerBinding = "issuer-binding", "issuer may not issue this tenant, region or role";
    /// A broker's certificate was used on a client port.
    NodeOnClientPort = "node-on-client-port", "node certificate on a client port";
    /// A certificate without a broker name was used on a bridge port.
    ClientOnBridgePort = "client-on-bridge-port", "client certificate on a bridge port";
    /// No client certificate was presented where one is required.
    NoCertificate = "no-certificate", "no client certificate";
    /// The peer broker is not in the bundle, or has no edge with this broker.
    UnknownNode = "unknown-node", "node is not in the fabric";
    /// The signed bundle is past its grace: no new sessions.
    BundleExpired = "bundle-expired", "the fabric bundle has expired";
    /// The peer broke the protocol.
    Protocol = "protocol", "protocol error";
    /// The broker is shutting down.
    ShuttingDown = "shutting-down", "node is shutting down";
    /// An operator or an administrator has ended this session with `glocal disconnect`. The client may connect again.
    Disconnected = "disconnected", "disconnected by an administrator";
    /// The request of a copy, or its answer, came from a broker that the bundle names neither as the tenant's home nor
    /// as its site. This can happen for a moment after a site was added or removed. Otherwise the broker may be
    /// hostile.
    NotAStore = "not-a-store", "only a store of the tenant may copy its streams";
    /// An MQTT topic or filter begins with `$` and capitals, as `$SYS`, or a filter with `_INBOX`. These names belong
    /// to the broker. Choose another first level.
    ReservedTopic = "reserved-topic", "the topic is reserved";
    /// The name of an MQTT user property begins with `Nats-` or `Glocal-`. Only `Nats-Msg-Id` is allowed. Choose
    /// another name.
    ReservedProperty = "reserved-property", "the name of a user property is reserved";
    /// Only a client among the tenant's `administrators` in the plan may use `glocal migrate`, which chooses sequences
    /// and times.
    NotAdministrator = "not-administrator", "only an administrator of the tenant may do this";
    /// The session has 8,192 requests under grants that have had no answer for less than 30 s.
    OpenRequests = "open-requests", "too many requests to other tenants wait for an answer";
    /// The tenant has `confine_sites`, and this broker serves only the clients of its own region. Connect to a broker
    /// of your region, or enrol a client in this one.
    ConfinedRegion = "confined-region", "this broker is confined, and serves only clients of its own region";
    /// The owner of the name has `confine_sites`, and a site in this broker's region. Here, a holder of a grant or a
    /// superuser can use only what the owner's own clients of this region may. Connect to a broker that is not
    /// confined, such as the owner's home.
    ConfinedTenant = "confined-tenant", "the owner of this name confines this broker to the permissions of its local clients";
}

impl Deny {
    /// Returns the log text with the caller's own tenant filled in.
    #[must_use]
    pub fn text(self, own: &str) -> String {
        self.template().replace("{own}", own)
    }

    /// Returns the index into counter arrays.
    pub const fn index(self) -> usize {
        self as usize
    }
}

impl fmt::Display for Deny {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

impl From<NameError> for Deny {
    fn from(error: NameError) -> Self {
        match error {
            NameError::Empty => Self::NoDestination,
            NameError::Composite => Self::CompositeDestination,
            NameError::UnknownClass => Self::UnknownClass,
            _ => Self::MalformedName,
        }
    }
}

/// Kind of access, as in Cresco's log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Subscribing or receiving.
    Read,
    /// Publishing.
    Write,
}

impl Access {
    /// Returns `READ` or `WRITE`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "READ",
            Self::Write => "WRITE",
        }
    }
}

/// Text from a peer that is safe to log: escaped, and truncated to [`LOG_FIELD_BYTES_MAX`].
pub struct Escaped<'a>(pub &'a [u8]);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shown, is_truncated) = match self.0.get(..LOG_FIELD_BYTES_MAX) {
            Some(head) if self.0.len() > LOG_FIELD_BYTES_MAX => (head, true),
            _ => (self.0, false),
        };
        for chunk in shown.utf8_chunks() {
            for c in chunk.valid().chars() {
                let is_unusual_space = c.is_whitespace() && c != ' ';
                if c == '\'' || c == '\\' || c.is_control() || is_unusual_space || is_invisible(c) {
                    write!(f, "{}", c.escape_unicode())?;
                } else {
                    write!(f, "{c}")?;
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        if is_truncated { write!(f, "…({} bytes)", self.0.len()) } else { Ok(()) }
    }
}

/// Returns true for invisible characters that change how their neighbours are shown, such as the direction of writing.
/// They could disguise a log line.
const fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}')
}
