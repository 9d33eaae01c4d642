//! Confines a client to its own replies and consumers, which filters alone cannot express.
//!
//! NATS libraries generate random names for their inboxes, and for the consumers with which they watch a bucket. A rule
//! can allow such names only by a wildcard, which also covers the names of other clients. So a rule by purpose adds a
//! *mark*, an allow rule that grants no permission by itself. A client with this mark
//!
//! - may subscribe to a generated inbox, where it receives only the stores' responses to its own session;
//! - sees only the consumers that it has created in a bucket, and only the names of streams that it may query.

use super::{AgentRule, Section};
use crate::access::identity::Principal;
use crate::deny::Deny;
use crate::name::{REPLY_TOKEN, RawFilter, RawName};

/// Minimum length of a token that counts as randomly generated. NATS libraries use 22 bytes, and Glocal's library 16.
const GENERATED_TOKEN_BYTES_MIN: usize = 16;

/// Value of a `write` argument that selects the rules for subscribing and delivery.
const READ: bool = false;

impl AgentRule {
    /// Filter of the allow rule for reading that confines clients to their own replies and consumers. No client can
    /// read this subject.
    pub const OWN_MARK: &str = "$JS.FC.OWN";

    /// Returns true for a rule with [`Self::OWN_MARK`].
    #[must_use]
    pub fn is_own_mark(&self) -> bool {
        !self.deny && !self.write && self.filter.as_str() == Self::OWN_MARK
    }
}

impl Section {
    /// Returns true if a client of this tenant has the mark.
    #[must_use]
    pub fn has_own_mark(&self, principal: &Principal) -> bool {
        self.tenant == *principal.tenant() && self.allow_rules(principal, READ).any(AgentRule::is_own_mark)
    }

    /// Returns true if a client may subscribe to a filter without an allow rule, to receive responses to its session.
    pub(crate) fn may_await_responses(&self, principal: &Principal, filter: &RawFilter) -> bool {
        is_generated_inbox(filter.tokens()) && self.has_own_mark(principal)
    }

    /// Returns true if [`Self::may_await_responses`] permits a subscription that the rules would refuse.
    pub(crate) fn is_only_for_responses(&self, principal: &Principal, filter: &RawFilter) -> bool {
        self.may_await_responses(principal, filter)
            && self.check_rules(principal, READ, |allowed| allowed.covers(filter)).is_err()
    }

    /// Like [`Self::check_delivery`], but for the inbox of a response that is delivered to only one session.
    ///
    /// # Errors
    /// The reason for withholding the response.
    pub fn check_response(&self, principal: &Principal, inbox: RawName<'_>) -> Result<(), Deny> {
        match self.check_delivery(principal, inbox) {
            Err(Deny::NotInAllowList) if is_generated_inbox(inbox.tokens()) && self.has_own_mark(principal) => Ok(()),
            checked => checked,
        }
    }
}

/// Returns true if the tokens name a reply subject with a randomly generated second token.
fn is_generated_inbox<'n>(mut tokens: impl Iterator<Item = &'n str>) -> bool {
    tokens.next() == Some(REPLY_TOKEN) && tokens.next().is_some_and(|token| token.len() >= GENERATED_TOKEN_BYTES_MIN)
}
