//! Parses subjects, message classes, and *destinations*: subjects that are qualified with their tenant and class, as in
//! `T.<tenant>.<class>.<raw>`.

use std::borrow::Cow;
use std::fmt;

use super::{NameError, TenantId, Tokens, check_raw, check_raw_text, qualified_rest};
use crate::guard::{Guard, off};

/// Quality of service of a message (MsgQoS tier).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Class {
    /// At most once, and without gaps unless a link is overloaded or a connection ends.
    Live = 0,
    /// Control: acknowledged, in order, small.
    Ctrl = 1,
    /// Telemetry: at most once, a full lane drops its newest message.
    Tele = 2,
    /// Bulk: acknowledged, in order, large.
    Bulk = 3,
}

impl Class {
    /// All classes, in the order of their wire codes.
    pub const ALL: [Self; 4] = [Self::Live, Self::Ctrl, Self::Tele, Self::Bulk];

    /// Returns the class with this wire code.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Live),
            1 => Some(Self::Ctrl),
            2 => Some(Self::Tele),
            3 => Some(Self::Bulk),
            _ => None,
        }
    }

    /// Returns the class with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.as_str() == name)
    }

    /// Returns the wire code, 0 to 3.
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the index into per-class arrays, 0 to 3.
    pub const fn index(self) -> usize {
        self as usize
    }

    /// Returns this class's entry in a per-class array.
    pub const fn of<T>(self, list: &[T; 4]) -> &T {
        let [live, ctrl, tele, bulk] = list;
        match self {
            Self::Live => live,
            Self::Ctrl => ctrl,
            Self::Tele => tele,
            Self::Bulk => bulk,
        }
    }

    /// Returns this class's entry in a per-class array, mutably.
    pub const fn of_mut<T>(self, list: &mut [T; 4]) -> &mut T {
        let [live, ctrl, tele, bulk] = list;
        match self {
            Self::Live => live,
            Self::Ctrl => ctrl,
            Self::Tele => tele,
            Self::Bulk => bulk,
        }
    }

    /// Returns the name used in destinations, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Ctrl => "ctrl",
            Self::Tele => "tele",
            Self::Bulk => "bulk",
        }
    }

    /// Returns true if the class is acknowledged and slows its publishers instead of dropping messages.
    pub const fn is_reliable(self) -> bool {
        matches!(self, Self::Ctrl | Self::Bulk)
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Set of classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClassSet(u8);

impl ClassSet {
    /// All four classes.
    pub const ALL: Self = Self(0b1111);
    /// The acknowledged classes. A filter has one class or all, so between brokers this set marks subscribers that may
    /// lose messages.
    pub const RELIABLE: Self = Self(Self::one(Class::Ctrl).0 | Self::one(Class::Bulk).0);
    /// The other classes.
    pub const UNRELIABLE: Self = Self::RELIABLE.complement();

    /// Returns the other classes. The set must not have all of them.
    pub(crate) const fn complement(self) -> Self {
        Self(Self::ALL.0 & !self.0)
    }

    /// Returns the set of one class.
    #[must_use]
    pub const fn one(class: Class) -> Self {
        Self(1 << class.code())
    }

    /// Returns the set with these bits, one per class code, or `None` if it is empty or has unknown bits.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<Self> {
        if bits == 0 || bits > Self::ALL.0 { None } else { Some(Self(bits)) }
    }

    /// Returns the set as bits, one per class code.
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// Returns true if `class` is in the set.
    #[must_use]
    pub const fn contains(self, class: Class) -> bool {
        self.0 & (1 << class.code()) != 0
    }
}

/// First token of the names that only brokers write, in class `ctrl`.
pub const ADVISORY_TOKEN: &str = "advisory";

/// First token of agents' inboxes, `inbox.<region>.<agent>`.
pub const INBOX_TOKEN: &str = "inbox";

/// First token of reply subjects.
pub const REPLY_TOKEN: &str = "_INBOX";

/// Returns true if the first token of a name or filter has a meaning for the broker: it begins with `$`, or is that of
/// replies, inboxes or advisories. In the subjects of streams and in rules with placeholders, a leading `*` does not
/// match such a token.
#[must_use]
pub fn is_special(text: &str) -> bool {
    text.starts_with('$') || matches!(super::split_token(text).0, REPLY_TOKEN | INBOX_TOKEN | ADVISORY_TOKEN)
}

/// A raw name: 1 byte to 1 KiB of dot-separated tokens, none empty, without control characters or white space, and
/// never beginning with the token `T`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RawName<'a>(&'a str);

impl<'a> RawName<'a> {
    /// Parses a raw name.
    ///
    /// # Errors
    /// [`NameError::Nested`] if it begins with the token `T`, otherwise the first error in its grammar.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, NameError> {
        if qualified_rest(bytes).is_some() {
            return Err(NameError::Nested);
        }
        Ok(Self(check_raw(bytes)?))
    }

    /// Parses a raw name that is known to be UTF-8.
    ///
    /// # Errors
    /// Those of [`Self::parse`].
    pub fn parse_text(text: &'a str) -> Result<Self, NameError> {
        if qualified_rest(text.as_bytes()).is_some() {
            return Err(NameError::Nested);
        }
        Ok(Self(check_raw_text(text)?))
    }

    /// Returns the name as text.
    pub const fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the name's tokens.
    pub const fn tokens(self) -> Tokens<'a> {
        Tokens::of(self.0)
    }

    /// Returns true for the names that only brokers write.
    #[must_use]
    pub(crate) fn is_advisory(self, class: Class) -> bool {
        class == Class::Ctrl && self.tokens().next() == Some(ADVISORY_TOKEN)
    }

    /// Returns the region and agent of an inbox `inbox.<region>.<agent>[.…]`, and `None` for any other name.
    pub(crate) fn inbox_owner(self) -> Option<(&'a str, &'a str)> {
        inbox_owner(self.0)
    }
}

/// Returns Cresco's name `<region>_<agent>` for `inbox.<region>.<agent>`, and `None` for other names.
pub(crate) fn flat_inbox(raw: &str) -> Option<String> {
    let mut tokens = raw.split('.');
    match (tokens.next(), tokens.next(), tokens.next(), tokens.next()) {
        (Some(INBOX_TOKEN), Some(region), Some(agent), None) => Some(format!("{region}_{agent}")),
        _ => None,
    }
}

/// Returns the two tokens after `inbox`.
pub(super) fn inbox_owner(text: &str) -> Option<(&str, &str)> {
    let mut tokens = Tokens::of(text);
    if tokens.next() != Some(INBOX_TOKEN) {
        return None;
    }
    let region = tokens.next()?;
    let agent = tokens.next()?;
    Some((region, agent))
}

/// Raw name that owns its text. It can be borrowed as a [`RawName`] without being parsed again.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OwnedName(Box<str>);

impl OwnedName {
    /// Returns the name.
    pub const fn name(&self) -> RawName<'_> {
        RawName(&self.0)
    }
}

impl From<RawName<'_>> for OwnedName {
    fn from(name: RawName<'_>) -> Self {
        Self(Box::from(name.0))
    }
}

impl fmt::Display for RawName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl fmt::Debug for RawName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// Parsed destination, `T.<tenant>.<class>.<raw>`, borrowed from the frame in which it arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Destination<'a> {
    tenant: &'a str,
    class: Class,
    raw: RawName<'a>,
    is_qualified: bool,
}

impl<'a> Destination<'a> {
    /// Parses a destination from a client of tenant `own`: a qualified name if its first token is `T`, otherwise a raw
    /// name of `own` in `class`. The result may name another tenant; only policy decides whether that is allowed.
    ///
    /// # Errors
    /// The first error in the name. Nothing is trimmed, folded or repaired.
    pub fn qualify(own: &'a TenantId, class: Class, text: &'a [u8]) -> Result<Self, NameError> {
        match qualified_rest(text) {
            Some(rest) => Self::parse_rest(rest),
            None => Ok(Self { tenant: own.as_str(), class, raw: RawName::parse(text)?, is_qualified: false }),
        }
    }

    /// Parses a qualified name, `T.<tenant>.<class>.<raw>`.
    ///
    /// # Errors
    /// [`NameError::Incomplete`] if it does not begin with the token `T`, otherwise the first error in it.
    pub fn parse(text: &'a [u8]) -> Result<Self, NameError> {
        Self::parse_rest(qualified_rest(text).ok_or(NameError::Incomplete)?)
    }

    fn parse_rest(rest: &'a [u8]) -> Result<Self, NameError> {
        // In ActiveMQ a comma joins destinations, so a name that begins with one tenant could also address another.
        if rest.contains(&b',') && !off(Guard::Composite) {
            return Err(NameError::Composite);
        }
        let mut parts = rest.splitn(3, |b| *b == b'.');
        let (Some(tenant), Some(class), Some(raw)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(NameError::Incomplete);
        };
        let tenant = std::str::from_utf8(tenant).map_err(|_| NameError::BadTenant)?;
        // The id is only checked and stays borrowed, because a `TenantId` would allocate.
        TenantId::check_namespace(tenant)?;
        let class = std::str::from_utf8(class).ok().and_then(Class::from_name).ok_or(NameError::UnknownClass)?;
        Ok(Self { tenant, class, raw: RawName::parse(raw)?, is_qualified: true })
    }

    /// Returns the destination of `raw` in `tenant` and `class`, for relays and the node's own components.
    #[must_use]
    pub fn of(tenant: &'a TenantId, class: Class, raw: RawName<'a>) -> Self {
        Self { tenant: tenant.as_str(), class, raw, is_qualified: true }
    }

    /// Returns the tenant's id. It has the grammar of [`TenantId`] but may not exist in this fabric.
    pub const fn tenant(&self) -> &'a str {
        self.tenant
    }

    /// Returns the class.
    pub const fn class(&self) -> Class {
        self.class
    }

    /// Returns the raw name.
    pub const fn raw(&self) -> RawName<'a> {
        self.raw
    }

    /// Returns true if the client used the qualified form.
    pub const fn is_qualified(&self) -> bool {
        self.is_qualified
    }

    /// Formats the name for a client that expects `form`.
    #[must_use]
    pub fn text(&self, form: NameForm) -> Cow<'a, str> {
        let flat = || match flat_inbox(self.raw.0) {
            Some(inbox) => Cow::Owned(inbox),
            None => Cow::Borrowed(self.raw.0),
        };
        match form {
            NameForm::Raw => Cow::Borrowed(self.raw.0),
            NameForm::Qualified => Cow::Owned(self.to_string()),
            NameForm::Flat => flat(),
            NameForm::Classless => Cow::Owned(format!("T.{}.{}", self.tenant, flat())),
        }
    }
}

/// Form in which a client writes names, and in which it reads the names of its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NameForm {
    /// `<raw>`, for names of the caller's own tenant.
    #[default]
    Raw,
    /// `T.<tenant>.<class>.<raw>`.
    Qualified,
    /// `<raw>` in Cresco's flat form: the inbox of an agent is `<region>_<agent>`.
    Flat,
    /// `T.<tenant>.<raw>` in Cresco's form, without a class.
    Classless,
}

impl NameForm {
    /// Returns true if names in this form contain their tenant.
    pub const fn has_tenant(self) -> bool {
        matches!(self, Self::Qualified | Self::Classless)
    }
}

impl fmt::Display for Destination<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T.{}.{}.{}", self.tenant, self.class, self.raw)
    }
}
