//! Parses and compares the subject filters of subscriptions, in which `*` matches one token and a final `>` one or
//! more.

use std::fmt;
use std::sync::Arc;

use super::destination::inbox_owner;
use super::{Class, ClassSet, NameError, NameForm, RawName, TenantId, Tokens, check_raw, qualified_rest, tokens};
use crate::guard::{Guard, off};

/// Tenants that a filter covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TenantPattern {
    /// One tenant. No other form is ever permitted to a TENANT principal.
    One(TenantId),
    /// Every tenant, `T.*.…`, for SUPERUSER.
    Any,
}

/// Filter over raw names: `*` is one token, a final `>` is one or more.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RawFilter(pub(super) Arc<str>);

impl RawFilter {
    /// Parses a raw filter.
    ///
    /// # Errors
    /// [`NameError::Nested`] if it begins with the token `T`, [`NameError::MisplacedTail`] for `>` before the end,
    /// otherwise the first error in its grammar.
    pub fn parse(bytes: &[u8]) -> Result<Self, NameError> {
        if qualified_rest(bytes).is_some() {
            return Err(NameError::Nested);
        }
        let text = check_raw(bytes)?;
        let mut tokens = text.split('.').peekable();
        while let Some(token) = tokens.next() {
            if token == ">" && tokens.peek().is_some() {
                return Err(NameError::MisplacedTail);
            }
        }
        Ok(Self(Arc::from(text)))
    }

    /// Returns the filter's tokens. `*` and a final `>` are wildcards.
    pub fn tokens(&self) -> Tokens<'_> {
        Tokens::of(&self.0)
    }

    /// Returns true if the filter has no wildcard.
    pub(crate) fn is_literal(&self) -> bool {
        self.tokens().all(|token| token != "*" && token != ">")
    }

    /// Returns true if `name` matches. Routing uses tables instead, which tests check against this function.
    #[must_use]
    pub fn matches(&self, name: RawName<'_>) -> bool {
        tokens::matches(self.tokens(), name.tokens())
    }

    /// Returns true if this filter matches every name that `other` matches.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        tokens::covers(self.tokens(), other.tokens())
    }

    /// Returns true if there can be a name that both filters match.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        tokens::overlaps(self.tokens(), other.tokens())
    }

    /// Returns the intersection of two filters. Returns `None` if it is empty, or too long for a filter.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        if !self.overlaps(other) {
            return None;
        }
        let mut common = Vec::new();
        let mut left = self.tokens();
        let mut right = other.tokens();
        while let (Some(first), Some(second)) = (left.next(), right.next()) {
            // At each position, the more specific token wins. After a `>`, the rest of the other filter applies.
            match (first, second) {
                (">", token) => common.extend(std::iter::once(token).chain(right.by_ref())),
                (token, ">") => common.extend(std::iter::once(token).chain(left.by_ref())),
                ("*", token) | (token, _) => common.push(token),
            }
        }
        Self::parse(common.join(".").as_bytes()).ok()
    }

    /// Returns the region and agent if the filter names one inbox, `inbox.<region>.<agent>[.…]`. Returns `None` if
    /// either is a wildcard: delivery then skips the inboxes of other agents.
    pub(crate) fn inbox_owner(&self) -> Option<(&str, &str)> {
        let is_literal = |token: &str| token != "*" && token != ">";
        inbox_owner(&self.0).filter(|(region, agent)| is_literal(region) && is_literal(agent))
    }
}

/// Parsed filter: tenants, classes and a raw filter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Filter {
    tenant: TenantPattern,
    classes: ClassSet,
    raw: RawFilter,
    form: NameForm,
    wants_sender: bool,
}

impl Filter {
    /// Parses a filter from a client of tenant `own`: qualified if its first token is `T`, otherwise a raw filter over
    /// `own` in any class. The result may cover other tenants; only policy decides whether that is allowed.
    ///
    /// # Errors
    /// The first error in the filter. An unknown class is refused.
    pub fn qualify(own: &TenantId, text: &[u8]) -> Result<Self, NameError> {
        match qualified_rest(text) {
            Some(rest) => Self::parse_rest(rest),
            None => Ok(Self {
                tenant: TenantPattern::One(own.clone()),
                classes: ClassSet::ALL,
                raw: RawFilter::parse(text)?,
                form: NameForm::Raw,
                wants_sender: false,
            }),
        }
    }

    /// Returns a filter with these parts, which were parsed before.
    pub(crate) const fn of(tenant: TenantPattern, classes: ClassSet, raw: RawFilter, form: NameForm) -> Self {
        Self { tenant, classes, raw, form, wants_sender: false }
    }

    fn parse_rest(rest: &[u8]) -> Result<Self, NameError> {
        // There are no composite destinations; see `Destination::parse_rest`.
        if rest.contains(&b',') && !off(Guard::Composite) {
            return Err(NameError::Composite);
        }
        let mut parts = rest.splitn(3, |b| *b == b'.');
        let (tenant, class, raw) = match (parts.next(), parts.next(), parts.next()) {
            // An early `>` stands for all later parts: `T.>` is `T.*.*.>`, and `T.acme.>` is `T.acme.*.>`.
            (Some(b">"), None, None) => (&b"*"[..], &b"*"[..], &b">"[..]),
            (Some(tenant), Some(b">"), None) => (tenant, &b"*"[..], &b">"[..]),
            (Some(tenant), Some(class), Some(raw)) => (tenant, class, raw),
            _ => return Err(NameError::Incomplete),
        };
        let tenant = parse_tenant(tenant)?;
        let classes = parse_classes(class)?;
        Ok(Self::of(tenant, classes, RawFilter::parse(raw)?, NameForm::Qualified))
    }

    /// Returns the covered tenants.
    pub const fn tenant(&self) -> &TenantPattern {
        &self.tenant
    }

    /// Returns the covered classes.
    pub const fn classes(&self) -> ClassSet {
        self.classes
    }

    /// Returns the raw filter.
    pub const fn raw(&self) -> &RawFilter {
        &self.raw
    }

    /// Returns the form in which the client expects names.
    pub const fn form(&self) -> NameForm {
        self.form
    }

    /// Sets the form in which the client expects names.
    #[must_use]
    pub fn with_form(self, form: NameForm) -> Self {
        Self { form, ..self }
    }

    /// Returns true if the client wants the [sender](crate::sender) of each message.
    pub const fn wants_sender(&self) -> bool {
        self.wants_sender
    }

    /// Sets [`Self::wants_sender`].
    #[must_use]
    pub fn with_sender(self, wants_sender: bool) -> Self {
        Self { wants_sender, ..self }
    }

    /// Returns the filter for these classes instead of its own.
    #[must_use]
    pub fn in_classes(self, classes: ClassSet) -> Self {
        Self { classes, ..self }
    }
}

fn parse_tenant(token: &[u8]) -> Result<TenantPattern, NameError> {
    if token == b"*" {
        return Ok(TenantPattern::Any);
    }
    let id = std::str::from_utf8(token).map_err(|_| NameError::BadTenant)?;
    TenantId::parse_namespace(id).map(TenantPattern::One)
}

fn parse_classes(token: &[u8]) -> Result<ClassSet, NameError> {
    if token == b"*" {
        return Ok(ClassSet::ALL);
    }
    let name = std::str::from_utf8(token).map_err(|_| NameError::UnknownClass)?;
    Class::from_name(name).map(ClassSet::one).ok_or(NameError::UnknownClass)
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.tenant {
            TenantPattern::One(id) => write!(f, "T.{id}.")?,
            TenantPattern::Any => f.write_str("T.*.")?,
        }
        // The syntax has only one class or all of them.
        let mut classes = Class::ALL.into_iter().filter(|class| self.classes.contains(*class));
        match (classes.next(), classes.next()) {
            (Some(class), None) => write!(f, "{class}.{}", self.raw),
            _ => write!(f, "*.{}", self.raw),
        }
    }
}
