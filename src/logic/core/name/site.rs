//! The validated name of a *site*, an additional stream store of a tenant. NATS clients use it as a JetStream domain.

use std::borrow::Borrow;
use std::fmt;

use super::{Label, NameError, NodeId};
use crate::hash::fnv1a;
use crate::limits::LABEL_BYTES_MAX;

/// Names that no site may have: the name of the home, and the tokens that follow `$JS.` in other subjects.
const RESERVED: [&str; 5] = [SiteName::HOME, "API", "ACK", "FC", "EVENT"];

/// Name of a site within its tenant, which NATS clients use as a JetStream domain. It has the grammar of a [`Label`].
///
/// An `Option<SiteName>` names a store: `None` is the home.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SiteName(Label);

impl SiteName {
    /// Name that selects the home wherever a site's name is expected.
    pub const HOME: &'static str = "home";

    /// Parses the name of a site.
    ///
    /// # Errors
    /// [`NameError::BadLabel`] or [`NameError::ReservedSite`].
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if is_reserved(text) { Err(NameError::ReservedSite) } else { Label::parse(text).map(Self) }
    }

    /// Parses the name of a store. Returns `None` for [`Self::HOME`].
    ///
    /// # Errors
    /// Same as [`Self::parse`].
    pub fn parse_store(text: &str) -> Result<Option<Self>, NameError> {
        if text == Self::HOME { Ok(None) } else { Self::parse(text).map(Some) }
    }

    /// Returns the name of a broker's session store: `<region>_<broker>`. If that is too long, or if another broker
    /// could have the same name, it ends with a hash.
    #[must_use]
    pub fn of_broker(broker: &NodeId) -> Self {
        /// Length of an underscore and a hash.
        const HASH_BYTES: usize = 17;
        let text = broker.to_string();
        let mut name = text.replace('/', "_");
        if text.contains('_') || name.len() > LABEL_BYTES_MAX {
            name.truncate(LABEL_BYTES_MAX - HASH_BYTES);
            name = format!("{name}_{:016x}", fnv1a(text.bytes()));
        }
        // The name consists of the characters of labels, so it is a label, too.
        Self(Label::parse(&name).unwrap_or_else(|_| broker.region().clone()))
    }

    /// Returns true if [`Self::parse_store`] accepts a text. It does not allocate.
    #[must_use]
    pub fn is_valid_store_name(text: &str) -> bool {
        text == Self::HOME || (!is_reserved(text) && super::label::has_label_form(text))
    }

    /// Returns the name of a site, or [`Self::HOME`].
    #[must_use]
    pub fn store_name(site: Option<&Self>) -> &str {
        site.map_or(Self::HOME, Self::as_str)
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

fn is_reserved(text: &str) -> bool {
    RESERVED.iter().any(|word| word.eq_ignore_ascii_case(text))
}

impl Borrow<str> for SiteName {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Display for SiteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for SiteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}
