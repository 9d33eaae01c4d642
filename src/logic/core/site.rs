//! Parses and translates the JetStream subjects that address one particular stream store of a tenant: its main store
//! (the *home*, by the name `home`), or an additional one (a *site*).
//!
//! Each subject has a canonical form without the store's name, the *home's form*. The policy checks that form, and the
//! store receives it. So every rule applies at every site.
//!
//! | form for the store `plant` | home's form |
//! | --- | --- |
//! | `$JS.plant.API.INFO` | `$JS.API.INFO` |
//! | `$JS.plant.API.$KV.b.k`, `$JS.plant.API.$O.b.M.x` | `$KV.b.k`, `$O.b.M.x` |
//! | `$JS.ACK.plant._.S.C.1.2.3.4.5` | `$JS.ACK.S.C.1.2.3.4.5` |
//! | `$JS.plant.FC.CREDIT` | `$JS.FC.CREDIT` |

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::name::prefix::{ACK_PREFIX, API_PREFIX, FLOW_PREFIX, STREAMS_PREFIX};
use crate::name::{SiteName, count_dots, split_token};

/// Prefix of a replica's requests to its origin, in the home's form. `<stream>` follows.
pub const COPY_PREFIX: &str = "$JS.API.GLOCAL.COPY.";

/// Prefix of the reply subjects of replication requests.
pub const COPY_INBOX_PREFIX: &str = "$JS.FC.COPY.";

/// Stands for all sites of a tenant in the origin of a source.
pub const ALL_SITES: &str = "*";

/// Number of tokens of a short acknowledgement subject after [`ACK_PREFIX`].
const ACK_TOKENS: usize = 7;

/// Number of further tokens of an acknowledgement subject that names a store: the store and the account.
const ACK_STORE_TOKENS: usize = 2;

/// For each key-value bucket that a site mirrors under the same name, the store that has the original.
pub type BucketOrigins = BTreeMap<String, String>;

/// Parsed subject that addresses a particular store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressed<'n> {
    /// Name of a site, or [`SiteName::HOME`]. The tenant need not have such a site.
    pub store: &'n str,
    /// Prefix of the home's form.
    prefix: &'static str,
    /// Rest of the home's form.
    rest: &'n str,
}

impl<'n> Addressed<'n> {
    /// Parses a raw name or filter. Returns `None` if it names no store.
    #[inline]
    #[must_use]
    pub fn parse(name: &'n str) -> Option<Self> {
        Self::parse_rest(name.strip_prefix(STREAMS_PREFIX)?)
    }

    /// Parses the part of a name after [`STREAMS_PREFIX`].
    fn parse_rest(rest: &'n str) -> Option<Self> {
        let split = |text| match split_token(text) {
            (token, Some(rest)) => Some((token, rest)),
            (_, None) => None,
        };
        // Fast exit for acknowledgements in the home's form, which are parsed several times each.
        if rest.starts_with("ACK.") && count_dots(rest.as_bytes()) < ACK_STORE_TOKENS + ACK_TOKENS {
            return None;
        }
        // The store is the first token, except in an acknowledgement. `API` or `FC` in its place is the home's form.
        let (store, rest) = split(rest)?;
        let addressed = match (store, split(rest)?) {
            ("API" | "FC", _) => return None,
            ("ACK", (store, rest)) => {
                let (_account, rest) = split(rest)?;
                Self { store, prefix: ACK_PREFIX, rest }
            }
            (_, ("API", rest)) if is_bucket_subject(rest) => Self { store, prefix: "", rest },
            (_, ("API", rest)) => Self { store, prefix: API_PREFIX, rest },
            (_, ("FC", rest)) => Self { store, prefix: FLOW_PREFIX, rest },
            _ => return None,
        };
        if SiteName::is_valid_store_name(addressed.store) { Some(addressed) } else { None }
    }

    /// Returns the home's form of the name.
    #[must_use]
    pub fn home_form(&self) -> Cow<'n, str> {
        if self.is_publish() { Cow::Borrowed(self.rest) } else { Cow::Owned([self.prefix, self.rest].concat()) }
    }

    /// Returns true for a publish to a bucket, as opposed to a request.
    #[must_use]
    pub const fn is_publish(&self) -> bool {
        self.prefix.is_empty()
    }

    /// Returns true for an acknowledgement.
    #[must_use]
    pub fn is_acknowledgement(&self) -> bool {
        self.prefix == ACK_PREFIX
    }

    /// Returns true if the home's form begins with `prefix`.
    #[must_use]
    pub fn starts_with(&self, prefix: &str) -> bool {
        prefix.strip_prefix(self.prefix).is_some_and(|prefix| self.rest.starts_with(prefix))
    }
}

/// Returns true for the subjects of key-value buckets and object stores. Without the name of a store, they mean the
/// home.
#[inline]
#[must_use]
pub fn is_bucket_subject(name: &str) -> bool {
    name.starts_with("$KV.") || name.starts_with("$O.")
}

/// Returns the home's form of a name. A name without a store is unchanged.
#[must_use]
pub fn home_form(name: &str) -> Cow<'_, str> {
    match Addressed::parse(name) {
        Some(addressed) => addressed.home_form(),
        None => Cow::Borrowed(name),
    }
}

/// Returns the subject that addresses `store`, for a request, an acknowledgement, a flow-control message or a publish
/// to a bucket.
#[must_use]
pub fn site_form(store: &str, home_form: &str) -> String {
    if let Some(rest) = home_form.strip_prefix(ACK_PREFIX) {
        // JetStream has a hash of the account after the domain. Clients ignore it.
        return format!("{ACK_PREFIX}{store}._.{rest}");
    }
    match home_form.strip_prefix(STREAMS_PREFIX) {
        Some(rest) => format!("{STREAMS_PREFIX}{store}.{rest}"),
        None => format!("{}.{home_form}", api_prefix(store)),
    }
}

/// Returns `$JS.<store>.API`.
#[must_use]
pub fn api_prefix(store: &str) -> String {
    format!("{STREAMS_PREFIX}{store}.API")
}

/// Returns the store in `$JS.<store>.API`: the name of a site, [`SiteName::HOME`] or [`ALL_SITES`].
#[must_use]
pub fn store_of_api(api: &str) -> Option<&str> {
    let store = api.strip_prefix(STREAMS_PREFIX)?.strip_suffix(".API")?;
    if store == ALL_SITES || SiteName::is_valid_store_name(store) { Some(store) } else { None }
}

/// Returns the subject of the requests that replicate a stream from `store`.
#[must_use]
pub fn replication_subject(store: &str, stream: &str) -> String {
    site_form(store, &format!("{COPY_PREFIX}{stream}"))
}

/// Returns true for replication requests and their reply subjects, in either form. Only stores may use them.
#[must_use]
pub fn is_replication_subject(name: &str) -> bool {
    match Addressed::parse(name) {
        Some(addressed) => addressed.starts_with(COPY_PREFIX) || addressed.starts_with(COPY_INBOX_PREFIX),
        None => name.starts_with(COPY_PREFIX) || name.starts_with(COPY_INBOX_PREFIX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::home::is_for_home;

    #[test]
    fn each_name_of_a_store_has_a_form_at_the_home() {
        for (name, at_home) in [
            ("$JS.plant.API.INFO", "$JS.API.INFO"),
            ("$JS.plant.API.DIRECT.GET.KV_b.$KV.b.k", "$JS.API.DIRECT.GET.KV_b.$KV.b.k"),
            ("$JS.plant.API.$KV.b.k", "$KV.b.k"),
            ("$JS.plant.API.$O.b.M.x", "$O.b.M.x"),
            ("$JS.ACK.plant._.S.C.1.2.3.4.5", "$JS.ACK.S.C.1.2.3.4.5"),
            ("$JS.plant.FC.END.S.C", "$JS.FC.END.S.C"),
        ] {
            assert_eq!(Addressed::parse(name).map(|addressed| addressed.store), Some("plant"), "{name}");
            assert_eq!(home_form(name), at_home);
            assert_eq!(site_form("plant", at_home), name);
            assert!(is_for_home(name), "{name}");
        }
        assert_eq!(home_form("$JS.home.API.INFO"), "$JS.API.INFO");
    }

    #[test]
    fn other_names_address_no_store() {
        for name in [
            "$JS.API.API.INFO",
            "$JS.ACK.plant.C.1.2.3.4.5",
            "$JS.ACK._._.S.C.1.2.3.4.5",
            "$JS.EVENT.API.X",
            "$JS.HOME.API.INFO",
            "$JS.*.API.INFO",
            "$JS.plant.API",
            "$JS.plant.ACK.S.C.1.2.3.4.5",
            "$KV.b.k",
        ] {
            assert_eq!(Addressed::parse(name), None, "{name}");
        }
        for name in ["home", "Home", "api", "ACK", "fc", "Event", "a.b", "*", ""] {
            assert!(SiteName::parse(name).is_err(), "{name}");
        }
    }

    #[test]
    fn names_of_copies_are_known_in_both_forms() {
        assert_eq!(replication_subject("plant", "S"), "$JS.plant.API.GLOCAL.COPY.S");
        for name in ["$JS.plant.API.GLOCAL.COPY.S", "$JS.API.GLOCAL.COPY.S", "$JS.FC.COPY.1", "$JS.home.FC.COPY.1"] {
            assert!(is_replication_subject(name), "{name}");
        }
        assert!(
            !is_replication_subject("$JS.plant.API.$KV.GLOCAL.COPY.S") && !is_replication_subject("$JS.plant.API.INFO")
        );
        let stores = ["$JS.a.API", "$JS.*.API", "$JS.home.API", "$JS.API", "$JS.a.b.API"].map(store_of_api);
        assert_eq!(stores, [Some("a"), Some("*"), Some("home"), None, None]);
    }
}
