//! Validated identifiers: the names of tenants, regions, clients (*agents*), brokers (*nodes*) and queue groups.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use super::{NameError, RawFilter};
use crate::limits::{LABEL_BYTES_MAX, QUEUE_GROUP_BYTES_MAX};

/// Prefix of opaque tenant ids. Literal ids must not begin with it.
pub(crate) const OPAQUE_PREFIX: &str = "tn-";

/// Returns true if a text has the grammar of tenant ids and labels.
pub(super) fn has_label_form(text: &str) -> bool {
    let bytes = text.as_bytes();
    bytes.len() <= LABEL_BYTES_MAX
        && bytes.first().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.iter().all(|b| b.is_ascii_alphanumeric() || *b == b'_' || *b == b'-')
}

/// Organisation in the one `O=` of a validated certificate: `[A-Za-z0-9][A-Za-z0-9_-]{0,62}`, compared byte for byte,
/// never trimmed or folded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenantId(Arc<str>);

impl TenantId {
    /// Id of the namespace that all tenants share. No certificate can name it.
    pub const SHARED: &'static str = "tn-shared";

    /// Parses a literal tenant id.
    ///
    /// # Errors
    /// [`NameError::BadTenant`] outside the grammar, [`NameError::ReservedTenant`] for the prefix `tn-`.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        Self::check(text)?;
        Ok(Self(Arc::from(text)))
    }

    /// Checks a literal tenant id without allocation.
    ///
    /// # Errors
    /// Same as [`TenantId::parse`].
    pub fn check(text: &str) -> Result<(), NameError> {
        if !has_label_form(text) {
            return Err(NameError::BadTenant);
        }
        if text.starts_with(OPAQUE_PREFIX) {
            return Err(NameError::ReservedTenant);
        }
        Ok(())
    }

    /// Parses the id of a tenant, or [`Self::SHARED`].
    ///
    /// # Errors
    /// Same as [`TenantId::parse`].
    pub fn parse_namespace(text: &str) -> Result<Self, NameError> {
        Self::check_namespace(text)?;
        Ok(Self(Arc::from(text)))
    }

    /// Checks the id of a tenant or [`Self::SHARED`] without allocation.
    ///
    /// # Errors
    /// Same as [`TenantId::parse`].
    pub fn check_namespace(text: &str) -> Result<(), NameError> {
        if text == Self::SHARED { Ok(()) } else { Self::check(text) }
    }

    /// Returns [`Self::SHARED`].
    #[must_use]
    pub fn shared() -> Self {
        Self(Arc::from(Self::SHARED))
    }

    /// Returns true for [`Self::SHARED`].
    pub fn is_shared(&self) -> bool {
        &*self.0 == Self::SHARED
    }
}

/// Region (`OU=`) or agent (`CN=`), with the grammar of tenant ids.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Label(Arc<str>);

impl Label {
    /// Parses a label.
    ///
    /// # Errors
    /// [`NameError::BadLabel`] outside the grammar.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if has_label_form(text) { Ok(Self(Arc::from(text))) } else { Err(NameError::BadLabel) }
    }
}

/// Name of a broker or of a tenant's agent, `<region>/<agent>`, ordered by the bytes of that text.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct NodeId {
    region: Label,
    agent: Label,
}

impl NodeId {
    /// Returns the name of the node `agent` in `region`.
    #[must_use]
    pub const fn new(region: Label, agent: Label) -> Self {
        Self { region, agent }
    }

    /// Parses `<region>/<agent>`.
    ///
    /// # Errors
    /// [`NameError::BadLabel`] if there is not exactly one `/` or a part is outside the grammar.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let (region, agent) = text.split_once('/').ok_or(NameError::BadLabel)?;
        Ok(Self { region: Label::parse(region)?, agent: Label::parse(agent)? })
    }

    /// Returns the node's region.
    pub const fn region(&self) -> &Label {
        &self.region
    }

    /// Returns the node's agent name.
    pub const fn agent(&self) -> &Label {
        &self.agent
    }
}

impl Ord for NodeId {
    fn cmp(&self, other: &Self) -> Ordering {
        // A derived order would put `a/c` before `a-b/c`, but in the text `-` comes before `/`.
        fn text(id: &NodeId) -> impl Iterator<Item = u8> + '_ {
            id.region.as_str().bytes().chain(*b"/").chain(id.agent.as_str().bytes())
        }
        text(self).cmp(text(other))
    }
}

impl PartialOrd for NodeId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Name of a queue group: 1 to 128 bytes, no control character or white space. `Arc<Box<str>>` takes one pointer
/// instead of two in each filter, and few filters have a group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueGroup(Arc<Box<str>>);

impl QueueGroup {
    /// Returns a group that is reserved for the broker. The name is not validated.
    pub(crate) fn reserved(name: &str) -> Self {
        Self(Arc::new(Box::from(name)))
    }

    /// Parses a queue group name.
    ///
    /// # Errors
    /// [`NameError::Empty`], [`NameError::TooLong`] or [`NameError::BadCharacter`].
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if text.is_empty() {
            return Err(NameError::Empty);
        }
        if text.len() > QUEUE_GROUP_BYTES_MAX {
            return Err(NameError::TooLong);
        }
        if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
            return Err(NameError::BadCharacter);
        }
        Ok(Self(Arc::new(Box::from(text))))
    }
}

macro_rules! text_impls {
    ($($name:ident),*) => {$(
        impl $name {
            /// Returns the text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }
        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    )*};
}
text_impls!(TenantId, Label, QueueGroup, RawFilter);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region, self.agent)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_ids_follow_the_grammar() {
        for good in ["a", "acme", "Acme", "0", "a_b-c", &"x".repeat(63), "tn", "tnx-", "Tn-a"] {
            assert_eq!(TenantId::parse(good).map(|t| t.as_str().to_owned()), Ok(good.to_owned()));
        }
        for bad in ["", " acme", "acme ", "acme.eu", "-a", "_a", "*", ">", "a,b", "a\0", "é", &"x".repeat(64)] {
            assert_eq!(TenantId::parse(bad), Err(NameError::BadTenant), "{bad:?}");
        }
        assert_eq!(TenantId::parse("tn-acme"), Err(NameError::ReservedTenant));
    }

    #[test]
    fn node_ids_order_as_their_text() {
        let id = |t| NodeId::parse(t).unwrap();
        assert!(id("a-b/c") < id("a/c"), "'-' sorts before '/'");
        assert!(id("a/b") < id("a/c"));
        for bad in ["a", "a/", "/a", "a/b/c", "a b/c"] {
            assert!(NodeId::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn queue_groups_are_plain_labels() {
        assert!(QueueGroup::parse("T.beta").is_ok(), "a group name is only a name");
        assert_eq!(QueueGroup::parse(""), Err(NameError::Empty));
        assert_eq!(QueueGroup::parse("a b"), Err(NameError::BadCharacter));
        assert_eq!(QueueGroup::parse(&"g".repeat(129)), Err(NameError::TooLong));
    }
}
