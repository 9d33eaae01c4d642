//! Switches that disable single security checks (*guards*), in a test-only build.
//!
//! A test of an attack proves something only if the attack succeeds without the guard. Builds with `--cfg
//! glocal_guards` (`GLOCAL_GUARDS_BUILD=1`, debug profile only) can disable guards by name. In every other build
//! [`off`] is `false` at compile time, and there is no switch at run time.

/// Security check that a test can disable. Guards overlap, and each must stop an attack without the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Guard {
    /// The sending end of an edge checks the effective set before it queues.
    EdgeSender,
    /// The receiving end of an edge checks the effective set before it routes.
    EdgeReceiver,
    /// Policy refuses names of other tenants.
    CrossTenant,
    /// The bundle binds issuers to tenants, regions and roles.
    IssuerBinding,
    /// A bridge needs a certificate with a node name.
    NodeName,
    /// A comma in a qualified name is refused.
    Composite,
    /// The store encrypts every value.
    Encryption,
    /// The store makes no new master key beside existing rows.
    KeyMissing,
    /// A malformed master key is refused.
    KeyForm,
    /// A master key that everybody can read is refused.
    KeyMode,
    /// A master key of another store is refused, also for tenants without rows.
    KeyForeign,
    /// A home serves only rows of the current generation that are not closed.
    Generation,
    /// A call is closed by its first response.
    OneAnswer,
    /// The grant of a call is checked again for its response.
    AnswerGrant,
    /// The reply subject is removed from the response to a call.
    AnswerReply,
    /// A client's header `Glocal-Sender` is removed.
    Sender,
    /// Checks of the messages and control frames that leave a confined region.
    Outwards,
    /// Checks of the messages and filters that enter a confined region.
    Inwards,
    /// A store's checks of the requests and messages from a confined site.
    ConfinedStore,
}

/// Names in `GLOCAL_GUARDS_OFF`.
#[cfg(glocal_guards)]
const NAMES: &[(&str, Guard)] = &[
    ("edge-sender", Guard::EdgeSender),
    ("edge-receiver", Guard::EdgeReceiver),
    ("cross-tenant", Guard::CrossTenant),
    ("issuer-binding", Guard::IssuerBinding),
    ("node-name", Guard::NodeName),
    ("composite", Guard::Composite),
    ("encryption", Guard::Encryption),
    ("key-missing", Guard::KeyMissing),
    ("key-form", Guard::KeyForm),
    ("key-mode", Guard::KeyMode),
    ("key-foreign", Guard::KeyForeign),
    ("generation", Guard::Generation),
    ("one-answer", Guard::OneAnswer),
    ("answer-grant", Guard::AnswerGrant),
    ("answer-reply", Guard::AnswerReply),
    ("sender", Guard::Sender),
    ("outwards", Guard::Outwards),
    ("inwards", Guard::Inwards),
    ("confined-store", Guard::ConfinedStore),
];

#[cfg(glocal_guards)]
static OFF: std::sync::OnceLock<Vec<Guard>> = std::sync::OnceLock::new();

/// Disables the named guards for this process, once. Returns unknown names. Only in test builds.
#[cfg(glocal_guards)]
pub fn switch_off(names: &str) -> Vec<String> {
    let wanted: Vec<&str> = names.split(',').filter(|name| !name.is_empty()).collect();
    let guard_named = |name: &str| NAMES.iter().find(|(known, _)| *known == name).map(|(_, guard)| *guard);
    let _ = OFF.set(wanted.iter().filter_map(|name| guard_named(name)).collect());
    wanted.iter().filter(|name| guard_named(name).is_none()).map(|name| (*name).to_owned()).collect()
}

/// Returns true if a test has disabled `guard`.
#[cfg(glocal_guards)]
#[must_use]
pub fn off(guard: Guard) -> bool {
    OFF.get().is_some_and(|off| off.contains(&guard))
}

/// Returns false: this build cannot disable guards.
#[cfg(not(glocal_guards))]
#[must_use]
pub const fn off(_guard: Guard) -> bool {
    false
}
