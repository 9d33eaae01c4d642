//! Defines the stored metadata of a quarantine, which holds the replicated messages that one stream has refused from
//! one site.

use glocal_core::access::bundle::{NodeEntry, Revocation};
use glocal_core::hash::fnv1a;
use serde::{Deserialize, Serialize};

/// Marks a stream as a quarantine, and records where its messages came from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quarantine {
    /// Number of the stream that has refused the messages.
    pub(crate) stream: u32,
    /// Name of the stream at the site.
    pub(crate) origin: String,
    /// Name of the site, or `home`.
    pub(crate) site: String,
    /// The site's broker when the messages arrived. It is `None` for the home.
    pub(crate) broker: Option<SiteBroker>,
}

/// Identity of a site's broker. Each revocation changes this value, so it distinguishes a stolen machine from its
/// replacement without a clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteBroker {
    /// `<region>/<name>`.
    pub name: String,
    /// Time before which its certificates are revoked, in seconds since 1970.
    pub revoked_before: Option<i64>,
    /// Hash of the serial numbers that its CAs have revoked, if there are any. Each of them may be the broker's.
    pub revoked_serials: Option<u64>,
}

impl SiteBroker {
    /// Returns a broker with the revocations that may apply to it.
    #[must_use]
    pub fn of(entry: &NodeEntry, revocations: &[Revocation]) -> Self {
        let node = &entry.node;
        let mut broker = Self { name: node.to_string(), revoked_before: None, revoked_serials: None };
        for revocation in revocations {
            match revocation {
                Revocation::IssuedBefore { region, agent, before } => {
                    if region == node.region() && agent.as_ref().is_none_or(|agent| agent == node.agent()) {
                        broker.revoked_before = broker.revoked_before.max(Some(before.0));
                    }
                }
                Revocation::Serial { issuer, serial } => {
                    if entry.issuers.contains(issuer) {
                        // A sum does not depend on the order in the plan.
                        let sum = broker.revoked_serials.get_or_insert(0);
                        *sum = sum.wrapping_add(fnv1a(serial.iter().copied()));
                    }
                }
            }
        }
        broker
    }

    /// Returns the record to store with a message from this broker. `certified_from` is the earliest time at which the
    /// broker's certificate can have begun, so revocations up to that time do not apply to the message.
    pub(crate) fn as_sender(&self, certified_from: Option<i64>) -> Self {
        Self { revoked_before: self.revoked_before.max(certified_from), ..self.clone() }
    }

    /// Returns true if this is still the broker that has sent a message, and no later revocation can apply to it.
    pub(crate) fn still_trusts(&self, sender: &Self) -> bool {
        self.name == sender.name
            && self.revoked_before <= sender.revoked_before
            && self.revoked_serials == sender.revoked_serials
    }
}

#[cfg(test)]
mod tests {
    use glocal_core::access::bundle::ClientAddresses;
    use glocal_core::access::identity::KeyId;
    use glocal_core::name::{Label, NodeId, TenantId};
    use glocal_core::time::UnixTime;

    use super::*;

    fn serial(issuer: u8, number: u8) -> Revocation {
        Revocation::Serial { issuer: KeyId([issuer; 32]), serial: vec![number] }
    }

    fn by_date(region: &str, agent: Option<&str>) -> Revocation {
        let agent = agent.map(|agent| Label::parse(agent).unwrap());
        Revocation::IssuedBefore { region: Label::parse(region).unwrap(), agent, before: UnixTime(7) }
    }

    #[test]
    fn a_revocation_of_dates_before_all_certificates_spares_the_sender() {
        let broker = |revoked_before| SiteBroker { name: "plant/b1".to_owned(), revoked_before, revoked_serials: None };
        let sender = broker(None).as_sender(Some(100));
        assert_eq!(
            [None, Some(100), Some(101)].map(|before| broker(before).still_trusts(&sender)),
            [true, true, false]
        );
    }

    #[test]
    fn only_a_revocation_that_may_hit_a_broker_changes_it() {
        let entry = NodeEntry {
            node: NodeId::parse("plant/b1").unwrap(),
            tenant: TenantId::parse("operator").unwrap(),
            issuers: vec![KeyId([1; 32])],
            clients: ClientAddresses::default(),
        };
        let of = |revocations: &[Revocation]| SiteBroker::of(&entry, revocations);
        let before = of(&[serial(1, 1)]);
        for hit in [serial(1, 2), by_date("plant", None), by_date("plant", Some("b1"))] {
            assert_ne!(of(&[serial(1, 1), hit]), before);
        }
        for miss in [serial(2, 2), by_date("mill", None), by_date("plant", Some("b2"))] {
            assert_eq!(of(&[serial(1, 1), miss]), before);
        }
        assert_eq!(of(&[serial(1, 1), serial(1, 2)]), of(&[serial(1, 2), serial(1, 1)]));
    }
}
