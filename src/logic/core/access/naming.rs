//! Translates alternative forms of subjects into Glocal's own: the flat names of Cresco (Glocal's predecessor), names
//! without a message class, and names that all tenants share.
//!
//! `Naming::translate` turns them into ordinary names before any other processing. So the policy sees only qualified
//! names, and every broker uses the same name for a message, regardless of its mode.
//!
//! Cresco's inbox of an agent is `<region>_<agent>`, and in namespaced fabrics `T.<tenant>.<region>_<agent>`. The
//! mapping uses the regions of the brokers in the bundle's head, which is the same at all brokers. Each subscription
//! remembers its `NameForm`, so a subscriber at a flat broker receives exactly the name that the publisher wrote.
//!
//! | mode | a flat name is | other raw names are |
//! | --- | --- | --- |
//! | default | an ordinary raw name | of the caller's tenant |
//! | flat | mapped | checked by Cresco's rules |
//! | transition | mapped | of the caller's tenant |
//! | strict | refused | of the caller's tenant |
//!
//! Cresco's rules allow `<tenant>`, `<tenant>.…`, inboxes of the caller's region and reply subjects. `T.<own tenant>.…`
//! is allowed, too. A flat name `<tenant>.…` of another tenant belongs to that tenant if the caller has a permission
//! there, such as a grant. Otherwise the response does not reveal whether the tenant exists.
//!
//! Shared names belong to a reserved tenant, `tn-shared`, which no certificate can name. Only the names in
//! `broker_shared_destinations` may be used there. They allow only `live` and `tele`, because in the other classes a
//! slow subscriber of one tenant could delay publishers of others.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::access::bundle::TENANT_REQUESTS;
use crate::access::identity::Principal;
use crate::deny::{Access, Deny};
use crate::home::STREAMS_PREFIX;
use crate::limits::LABEL_BYTES_MAX;
use crate::name::{ADVISORY_TOKEN, Class, Filter, INBOX_TOKEN, Label, NameForm, REPLY_TOKEN, TenantId, qualified_rest};

/// Naming mode of a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NamingMode {
    /// Raw names belong to the caller's tenant. There are no flat names.
    #[default]
    Namespaced,
    /// Flat names by Cresco's rules.
    Flat,
    /// Flat and namespaced names together.
    Transition,
    /// Like `Namespaced`, but names that `Transition` would map are refused instead of being read as raw names.
    Strict,
}

/// Translation of the names that clients write.
#[derive(Clone, Debug, Default)]
pub struct Naming {
    mode: NamingMode,
    /// Names that all tenants share, each with all names below it.
    shared: BTreeSet<String>,
    /// Regions of the fabric's brokers. All brokers have the same set, so they interpret flat names identically.
    regions: BTreeSet<Label>,
}

/// Returns the raw part of a name as a client wrote it, without checking the name.
///
/// Rate limits and windows apply before a name is resolved, and must recognise the names of streams in each spelling.
/// For an accepted name under `$JS.`, the result is the raw name that policy sees, in every mode.
#[inline]
#[must_use]
pub fn written_raw(text: &[u8]) -> &[u8] {
    fn split(text: &[u8]) -> (&[u8], &[u8]) {
        let mut parts = text.splitn(2, |byte| *byte == b'.');
        (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
    }
    let Some(qualified) = qualified_rest(text) else { return text };
    let (_tenant, rest) = split(qualified);
    let (third, after_class) = split(rest);
    let has_class = std::str::from_utf8(third).ok().and_then(Class::from_name).is_some();
    if has_class { after_class } else { rest }
}

/// Name or filter after the translation.
#[derive(Debug)]
pub struct Translated<'t> {
    /// Raw or qualified text.
    pub text: Cow<'t, [u8]>,
    /// Form in which the client expects names; `None` for the form of the text.
    pub form: Option<NameForm>,
}

impl<'t> Translated<'t> {
    const fn unchanged(text: &'t [u8], form: Option<NameForm>) -> Self {
        Self { text: Cow::Borrowed(text), form }
    }

    pub(crate) fn new(text: String, form: NameForm) -> Self {
        Self { text: Cow::Owned(text.into_bytes()), form: Some(form) }
    }

    /// Parses a filter of a client of tenant `own`.
    ///
    /// # Errors
    /// The first error in the filter.
    pub fn filter(&self, own: &TenantId) -> Result<Filter, Deny> {
        let filter = Filter::qualify(own, &self.text)?;
        Ok(match self.form {
            Some(form) => filter.with_form(form),
            None => filter,
        })
    }
}

impl Naming {
    /// Returns the naming of a broker. `regions` are those of all brokers in the fabric.
    #[must_use]
    pub fn new(
        mode: NamingMode,
        shared: impl IntoIterator<Item = String>,
        regions: impl IntoIterator<Item = Label>,
    ) -> Self {
        Self { mode, shared: shared.into_iter().collect(), regions: regions.into_iter().collect() }
    }

    /// Removes shared names that belong to a tenant or are the inbox of an agent, and returns them. They would open the
    /// flat names of this tenant or agent to all tenants.
    pub fn remove_owned_shared_names(&mut self, is_tenant: impl Fn(&str) -> bool) -> Vec<String> {
        let names = std::mem::take(&mut self.shared);
        let is_owned = |name: &String| {
            let first = name.split('.').next().unwrap_or(name);
            is_tenant(first) || !matches!(self.inbox(first), Ok(None))
        };
        let (owned, shared): (BTreeSet<_>, BTreeSet<_>) = names.into_iter().partition(is_owned);
        self.shared = shared;
        owned.into_iter().collect()
    }

    /// Returns true if all tenants share a name, or all names that a filter matches.
    #[must_use]
    pub fn shares(&self, text: &str) -> bool {
        if self.shared.is_empty() {
            return false;
        }
        let mut prefixes = text.match_indices('.').filter_map(|(dot, _)| text.get(..dot));
        self.shared.contains(text) || prefixes.any(|prefix| self.shared.contains(prefix))
    }

    /// Returns true if flat names are mapped or refused, instead of being read as raw names.
    pub(crate) fn recognises_flat_names(&self) -> bool {
        self.mode != NamingMode::Namespaced
    }

    /// Translates a name or filter as a client wrote it. `class` is the token for a name without a class: a class, or
    /// `*`.
    ///
    /// # Errors
    /// [`Deny::FlatName`] for a flat name in strict mode, [`Deny::AmbiguousFlatName`] if it could be the inbox of two
    /// agents.
    pub(crate) fn translate<'t>(&self, text: &'t [u8], class: &str) -> Result<Translated<'t>, Deny> {
        if self.mode == NamingMode::Namespaced && self.shared.is_empty() {
            return Ok(Translated::unchanged(text, None));
        }
        // The parser refuses invalid UTF-8 later.
        let Ok(name) = std::str::from_utf8(text) else { return Ok(Translated::unchanged(text, None)) };
        if self.shares(name) {
            return Ok(Translated::new(format!("T.{}.{class}.{name}", TenantId::SHARED), NameForm::Raw));
        }
        if self.mode == NamingMode::Namespaced {
            return Ok(Translated::unchanged(text, None));
        }
        if qualified_rest(text).is_some() {
            return self.add_class(name, class);
        }
        if let Some(inbox) = self.inbox(name)? {
            return self.mapped(inbox, NameForm::Flat);
        }
        let form = if self.mode == NamingMode::Flat { Some(NameForm::Flat) } else { None };
        Ok(Translated::unchanged(text, form))
    }

    /// Returns the result for a name that exists only in Cresco's form.
    ///
    /// # Errors
    /// [`Deny::FlatName`] in strict mode.
    pub(crate) fn mapped<'t>(&self, text: String, form: NameForm) -> Result<Translated<'t>, Deny> {
        if self.mode == NamingMode::Strict { Err(Deny::FlatName) } else { Ok(Translated::new(text, form)) }
    }

    /// Adds the class to `T.<tenant>.<name>`. A name stays unchanged if its third token is a class or a wildcard, or if
    /// it is a composite destination, which has commas.
    fn add_class<'t>(&self, name: &'t str, class: &str) -> Result<Translated<'t>, Deny> {
        let mut parts = name.splitn(3, '.').skip(1);
        let (Some(tenant), Some(rest)) = (parts.next(), parts.next()) else {
            return Ok(Translated::unchanged(name.as_bytes(), None));
        };
        let third = rest.split('.').next().unwrap_or(rest);
        let is_composite = rest.contains(',');
        if Class::from_name(third).is_some() || matches!(third, "*" | ">") || is_composite {
            return Ok(Translated::unchanged(name.as_bytes(), None));
        }
        let inbox = self.inbox(rest)?;
        let text = format!("T.{tenant}.{class}.{}", inbox.as_deref().unwrap_or(rest));
        self.mapped(text, NameForm::Classless)
    }

    /// Returns `inbox.<region>.<agent>` for `<region>_<agent>`, and `None` for all other names.
    fn inbox(&self, name: &str) -> Result<Option<String>, Deny> {
        // An inbox consists of two labels and an underscore, so a longer name cannot be one.
        if name.len() > 2 * LABEL_BYTES_MAX + 1 {
            return Ok(None);
        }
        let splits = name.match_indices('_').filter_map(|(at, _)| Some((name.get(..at)?, name.get(at + 1..)?)));
        let mut fits = splits.filter(|(region, agent)| self.regions.contains(*region) && Label::parse(agent).is_ok());
        match (fits.next(), fits.next()) {
            (Some(_), Some(_)) => Err(Deny::AmbiguousFlatName),
            (found, _) => Ok(found.map(|(region, agent)| format!("{INBOX_TOKEN}.{region}.{agent}"))),
        }
    }

    /// Checks a name or filter that a client wrote without a tenant, by Cresco's rules for flat fabrics. In other modes
    /// all names pass.
    ///
    /// # Errors
    /// [`Deny::InboxOwner`] for reading the inbox of another agent in the region, otherwise [`Deny::OutsideTenant`].
    pub(crate) fn check_flat(&self, principal: &Principal, access: Access, raw: &str) -> Result<(), Deny> {
        if self.mode != NamingMode::Flat {
            return Ok(());
        }
        let mut tokens = raw.split('.');
        let first = tokens.next().unwrap_or(raw);
        // Requests to the fabric and the names of JetStream belong to the protocol.
        if (raw == TENANT_REQUESTS && access == Access::Write) || raw.starts_with(STREAMS_PREFIX) {
            return Ok(());
        }
        // Reply subjects and advisories belong to the protocol too.
        if first == principal.tenant().as_str() || first == REPLY_TOKEN || first == ADVISORY_TOKEN {
            return Ok(());
        }
        // Any other name must be an inbox in the principal's region. Only its owner may read an inbox.
        if first != INBOX_TOKEN {
            return Err(Deny::OutsideTenant);
        }
        let (Some(region), Some(agent), None) = (tokens.next(), tokens.next(), tokens.next()) else {
            return Err(Deny::OutsideTenant);
        };
        let Some((client_region, client_agent)) = principal.named() else { return Err(Deny::OutsideTenant) };
        if region != client_region.as_str() {
            return Err(Deny::OutsideTenant);
        }
        if agent == client_agent.as_str() || access == Access::Write { Ok(()) } else { Err(Deny::InboxOwner) }
    }

    /// Checks that a subscription, possibly an older one, does not depend on a mapping that this mode does not have.
    ///
    /// # Errors
    /// [`Deny::FlatName`] in strict mode, and [`Deny::FlatNameUnmapped`] in the default mode.
    pub(crate) fn check_form(&self, filter: &Filter) -> Result<(), Deny> {
        let is_mapped = match filter.form() {
            NameForm::Raw | NameForm::Qualified => false,
            NameForm::Flat => filter.raw().inbox_owner().is_some(),
            NameForm::Classless => true,
        };
        match self.mode {
            NamingMode::Strict if is_mapped => Err(Deny::FlatName),
            NamingMode::Namespaced if is_mapped => Err(Deny::FlatNameUnmapped),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
