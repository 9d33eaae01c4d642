//! Keeps a client to its own replies and consumers, where no filter can say so.
//!
//! NATS libraries make up the names of their inboxes, and those of the consumers with which they watch a bucket. A rule
//! can allow such names only by a wildcard, which also covers those of other clients. So a rule by purpose adds a
//! *mark*, an allow rule that gives no right by itself. A client with this mark
//!
//! - may subscribe to a made-up inbox, and gets only the answers of stores to its own session there;
//! - finds in a bucket only the consumers that it has made, and among the names of streams only those that it may ask
//!   about.
//!
//! Earlier releases pass the mark on, and ignore it.

use super::{AgentRule, Section};
use crate::access::identity::Principal;
use crate::deny::Deny;
use crate::name::{REPLY_TOKEN, RawFilter, RawName};

/// Shortest token that counts as made up. NATS libraries use 22 bytes, and Glocal's own 16.
const MADE_UP_BYTES_MIN: usize = 16;

impl AgentRule {
    /// Filter of the allow rule for reading that keeps its clients to their own replies and consumers. No client can
    /// read it.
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
    pub fn keeps_to_own(&self, principal: &Principal) -> bool {
        self.tenant == *principal.tenant() && self.allow_rules(principal, false).any(AgentRule::is_own_mark)
    }

    /// Returns true if a client may subscribe to a filter without an allow rule, to get the answers to its own session.
    pub(crate) fn may_await_answers(&self, principal: &Principal, filter: &RawFilter) -> bool {
        is_made_up(filter.tokens()) && self.keeps_to_own(principal)
    }

    /// Returns true if a client may subscribe to a filter only for that reason.
    pub(crate) fn is_only_for_answers(&self, principal: &Principal, filter: &RawFilter) -> bool {
        self.may_await_answers(principal, filter)
            && self.check_rules(principal, false, |allowed| allowed.covers(filter)).is_err()
    }

    /// Works as [`Self::check_delivery`] for the inbox of an answer that goes to one session, and to no other
    /// subscriber.
    ///
    /// # Errors
    /// The reason for withholding the answer.
    pub fn check_answer(&self, principal: &Principal, inbox: RawName<'_>) -> Result<(), Deny> {
        match self.check_delivery(principal, inbox) {
            Err(Deny::NotInAllowList) if is_made_up(inbox.tokens()) && self.keeps_to_own(principal) => Ok(()),
            checked => checked,
        }
    }
}

fn is_made_up<'n>(mut tokens: impl Iterator<Item = &'n str>) -> bool {
    tokens.next() == Some(REPLY_TOKEN) && tokens.next().is_some_and(|token| token.len() >= MADE_UP_BYTES_MIN)
}
