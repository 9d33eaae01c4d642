//! Keeps a permission for reply subjects from exposing the replies for other clients.
//!
//! A library puts a random token into its inbox, so a rule for requests can only say `_INBOX.>`. The random token is
//! then the only protection of a reply. Such a rule therefore permits only filters that name one inbox. A filter that
//! *spans* inboxes, such as `_INBOX.*.>`, needs the rule `>`, or a rule that spells out the second token, such as
//! `_INBOX.hq.>`. The same holds for grants.

use super::{Filled, Section};
use crate::access::identity::{Principal, Role};
use crate::deny::Deny;
use crate::name::{REPLY_TOKEN, RawFilter, RawName, split_token};

/// Value of a `write` argument that selects the rules for subscribing and delivery.
const READ: bool = false;

impl Section {
    /// Checks that the rules let a client of this tenant subscribe to a filter, if it spans inboxes.
    pub(crate) fn check_span(&self, principal: &Principal, filter: &RawFilter) -> Result<(), Deny> {
        if !self.spans_inboxes(principal, filter) {
            return Ok(());
        }
        self.check_rules(principal, READ, |rule| rule.covers(filter) && rule.opens_inboxes())
    }

    /// Returns true if a filter below `_INBOX` can match replies for other clients without naming their random tokens.
    pub(crate) fn spans_inboxes(&self, principal: &Principal, filter: &RawFilter) -> bool {
        let mut tokens = filter.tokens();
        if tokens.next() != Some(REPLY_TOKEN) || !filter.tokens().any(is_wildcard) {
            return false;
        }
        let Some(second) = tokens.next() else { return false };
        // A broker's own reply subjects begin with `$`.
        if is_wildcard(second) || second.starts_with('$') {
            return true;
        }
        // Anyone can guess the inbox prefix `_INBOX.<region>.<name>`.
        let is_own = tokens.next().is_some_and(|agent| self.is_owner(principal, (second, agent)));
        !is_own && self.has_region(second)
    }

    /// Works as [`Self::check_delivery`], for a subscription with this filter. A filter with a leading wildcard was
    /// permitted for other subjects, so it gets replies only if the client may read everything.
    ///
    /// # Errors
    /// The reason for withholding the message.
    #[inline]
    pub fn check_subscriber(&self, principal: &Principal, filter: &RawFilter, raw: RawName<'_>) -> Result<(), Deny> {
        self.check_delivery(principal, raw)?;
        let is_by_wildcard = filter.as_str().starts_with("*.") && split_token(raw.as_str()).0 == REPLY_TOKEN;
        if !is_by_wildcard {
            return Ok(());
        }
        let is_own = self.tenant == *principal.tenant();
        match principal.role() {
            Role::Tenant if is_own => self.check_rules(principal, READ, is_everything),
            Role::Tenant | Role::Unchecked if !is_own => {
                let grant = self.grant(principal.tenant(), READ, |granted| is_everything(granted.into()));
                grant.map(drop).ok_or(Deny::CrossTenant)
            }
            _ => Ok(()),
        }
    }
}

impl Filled<'_> {
    /// Returns true if the filter of a rule or grant also permits filters that span inboxes.
    pub(crate) fn opens_inboxes(self) -> bool {
        let mut tokens = self.tokens();
        let names_prefix = tokens.next() == Some(REPLY_TOKEN) && tokens.next().is_some_and(|token| !is_wildcard(token));
        names_prefix || is_everything(self)
    }
}

fn is_everything(filter: Filled<'_>) -> bool {
    filter.tokens().next() == Some(">")
}

fn is_wildcard(token: &str) -> bool {
    matches!(token, "*" | ">")
}
