//! Glob patterns for tenant ids, such as `acme-*`. With them, a configuration narrows the tenants of an *edge*, a link
//! to another broker.

use std::fmt;

use glocal_core::name::TenantId;

/// Pattern for tenant ids: one id, a prefix followed by `*`, or `*` alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TenantGlob {
    /// Only this tenant.
    Exact(TenantId),
    /// Tenants that have this prefix. An empty prefix matches every tenant.
    Prefix(String),
}

impl TenantGlob {
    /// Parses `acme`, `acme-*` or `*`.
    ///
    /// # Errors
    /// The reason as a sentence.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.strip_suffix('*') {
            Some("") => Ok(Self::Prefix(String::new())),
            Some(prefix) => {
                TenantId::check(prefix)
                    .map_err(|_| "is not a tenant id, a prefix followed by '*', or '*'".to_owned())?;
                Ok(Self::Prefix(prefix.to_owned()))
            }
            None => match TenantId::parse_namespace(text) {
                Ok(tenant) => Ok(Self::Exact(tenant)),
                Err(_) if text.contains('*') => Err("has '*' elsewhere than at its end".to_owned()),
                Err(error) => Err(error.to_string()),
            },
        }
    }

    /// Returns true if the pattern matches this tenant.
    #[must_use]
    pub fn matches(&self, tenant: &TenantId) -> bool {
        match self {
            Self::Exact(exact) => exact == tenant,
            Self::Prefix(prefix) => tenant.as_str().starts_with(prefix.as_str()),
        }
    }
}

impl fmt::Display for TenantGlob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(tenant) => write!(f, "{tenant}"),
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
        }
    }
}

/// Union of patterns. An empty set matches no tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantSet(Vec<TenantGlob>);

impl TenantSet {
    /// Creates a union of patterns.
    #[must_use]
    pub const fn new(globs: Vec<TenantGlob>) -> Self {
        Self(globs)
    }

    /// Returns a set of all tenants.
    #[must_use]
    pub fn all() -> Self {
        Self(vec![TenantGlob::Prefix(String::new())])
    }

    /// Returns true if any pattern matches this tenant.
    #[must_use]
    pub fn matches(&self, tenant: &TenantId) -> bool {
        self.0.iter().any(|glob| glob.matches(tenant))
    }

    /// Returns the tenants that the set names in full.
    pub fn exact(&self) -> impl Iterator<Item = &TenantId> {
        self.0.iter().filter_map(|glob| match glob {
            TenantGlob::Exact(tenant) => Some(tenant),
            TenantGlob::Prefix(_) => None,
        })
    }

    /// Returns the patterns, in file order.
    pub fn globs(&self) -> &[TenantGlob] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::tenant;

    #[test]
    fn globs_match_whole_ids_or_prefixes() {
        let set = TenantSet::new(vec![TenantGlob::parse("acme-*").unwrap(), TenantGlob::parse("beta").unwrap()]);
        for (text, expected) in [("acme-eu", true), ("acme-", true), ("acme", false), ("beta", true), ("beta2", false)]
        {
            assert_eq!(set.matches(&tenant(text)), expected, "{text}");
        }
        assert!(TenantSet::all().matches(&tenant("anyone")));
        assert!(!TenantSet::default().matches(&tenant("anyone")), "an empty set is nobody");
    }

    #[test]
    fn ambiguous_globs_are_refused() {
        for bad in ["", "a*b", "**", "a.*", "*a", " a", "tn-x", ">", "a,b"] {
            assert!(TenantGlob::parse(bad).is_err(), "{bad:?}");
        }
    }
}
