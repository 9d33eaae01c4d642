//! Senders: the publishers of messages, as identified by the broker at which the messages entered.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use glocal_core::access::identity::{Credential, Principal, plain_uid};
use glocal_core::deny::Deny;
use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, Label, TenantId};
use glocal_core::quota::memory::Trim as _;
use glocal_wire::control::AnnounceSender;
use hashbrown::HashMap;
use parking_lot::Mutex;

/// Maximum number of remote senders whose last delivered sequence number a node remembers over all edges.
const DELIVERED_SENDERS_MAX: usize = 262_144;

/// Divisor of [`DELIVERED_SENDERS_MAX`]: a scan of the full map must free at least that part.
const SCAN_GAIN_PARTS: usize = 16;

/// Value of [`Principal::uid`] without a certificate.
const NO_CERTIFICATE: &str = "-";

/// Last sequence number of one sender that was delivered here, by class. All edges share it, so a change of route never
/// delivers a message after a later one.
#[derive(Debug, Default)]
pub(crate) struct Delivered {
    last: [AtomicU64; 4],
    /// Token of [`DeliveredSenders`], if that has an entry for this sender.
    _listed: Option<Arc<()>>,
}

impl Delivered {
    /// Records a message. Returns false if the same message or a later one was delivered before.
    pub(crate) fn note(&self, class: Class, seq: u64) -> bool {
        self.last.get(class.index()).is_some_and(|last| last.fetch_max(seq, Ordering::Relaxed) < seq)
    }

    /// Returns true if a later message than `seq` was delivered.
    pub(crate) fn has_later(&self, class: Class, seq: u64) -> bool {
        self.last.get(class.index()).is_some_and(|last| last.load(Ordering::Relaxed) > seq)
    }
}

/// Key of a remote sender.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SenderKey {
    tenant: TenantKey,
    origin: BrokerIndex,
    /// Incarnation of the origin, since numbers of sessions begin again after a restart.
    incarnation: u64,
    session: u64,
}

/// Delivered sequence numbers of all remote senders. An entry lives as long as a lane knows the sender.
#[derive(Debug, Default)]
pub(crate) struct DeliveredSenders {
    known: Mutex<HashMap<SenderKey, Weak<Delivered>>>,
    /// Each entry that a lane still knows has a clone, so their number is known without a scan.
    listed: Arc<()>,
}

impl DeliveredSenders {
    /// Returns the delivered sequence numbers of one sender. If there are too many senders, the result is not shared
    /// with other edges.
    pub(crate) fn of(&self, tenant: TenantKey, origin: BrokerIndex, incarnation: u64, session: u64) -> Arc<Delivered> {
        let mut known = self.known.lock();
        let key = SenderKey { tenant, origin, incarnation, session };
        if let Some(delivered) = known.get(&key).and_then(Weak::upgrade) {
            return delivered;
        }

        // A peer can keep the map full. So the map is scanned only if the scan frees enough of it.
        let in_use = Arc::strong_count(&self.listed);
        if known.len() >= DELIVERED_SENDERS_MAX
            && in_use < DELIVERED_SENDERS_MAX / SCAN_GAIN_PARTS * (SCAN_GAIN_PARTS - 1)
        {
            known.retain(|_, delivered| delivered.strong_count() > 0);
        }
        if known.len() >= DELIVERED_SENDERS_MAX {
            return Arc::default();
        }
        let delivered = Arc::new(Delivered { last: Default::default(), _listed: Some(Arc::clone(&self.listed)) });
        known.insert(key, Arc::downgrade(&delivered));
        delivered
    }

    /// Forgets senders that no lane knows any more.
    pub(crate) fn sweep(&self) {
        let mut known = self.known.lock();
        known.retain(|_, delivered| delivered.strong_count() > 0);
        known.trim();
    }
}

/// One publishing session, on this broker or another one.
#[derive(Debug)]
pub(crate) struct Sender {
    origin: BrokerIndex,
    /// Announcement of this sender with its handle on this node.
    pub(crate) info: AnnounceSender,
    text: String,
    is_local: bool,
    /// Parsed from `info` at the first use.
    principal: OnceLock<Option<Arc<Principal>>>,
    /// Encoded from `info` at the first use.
    credential: OnceLock<Box<[u8]>>,
}

impl Sender {
    /// Creates the sender of a local session. `handle` is unique on this node.
    pub(crate) fn local(handle: u32, own: BrokerIndex, session: u64, principal: &Principal) -> Arc<Self> {
        let info = AnnounceSender {
            handle,
            session,
            tenant: principal.tenant().to_string(),
            region: principal.region().map(ToString::to_string),
            agent: principal.agent().map(ToString::to_string),
            uid: principal.announced_uid(),
        };
        Self::new(own, info, true)
    }

    /// Creates the sender of a remote session from its announcement, with a handle of this node.
    pub(crate) fn remote(handle: u32, origin: BrokerIndex, info: AnnounceSender) -> Arc<Self> {
        Self::new(origin, AnnounceSender { handle, ..info }, false)
    }

    fn new(origin: BrokerIndex, info: AnnounceSender, is_local: bool) -> Arc<Self> {
        let text = text(&info);
        Arc::new(Self { origin, text, info, is_local, principal: OnceLock::new(), credential: OnceLock::new() })
    }

    /// Returns the principal that the announced names describe.
    ///
    /// # Errors
    /// [`Deny::Unidentified`] if the announced names are malformed.
    pub(crate) fn principal(&self) -> Result<&Arc<Principal>, Deny> {
        let label = |text: &Option<String>| text.as_deref().map(Label::parse).transpose().ok();
        let AnnounceSender { tenant, region, agent, .. } = &self.info;
        let make =
            || Some(Arc::new(Principal::announced(TenantId::parse(tenant).ok()?, label(region)?, label(agent)?)));
        self.principal.get_or_init(make).as_ref().ok_or(Deny::Unidentified)
    }

    /// Returns the sender's encoded [`Credential`]. It is empty for a nameless sender, and for malformed names.
    pub(crate) fn credential(&self) -> &[u8] {
        self.credential.get_or_init(|| match self.principal() {
            Ok(names) if !self.is_nameless() => Credential::encode_announced(names, &self.info.uid).into(),
            _ => Box::default(),
        })
    }

    /// Returns the `uid` of log lines.
    pub(crate) fn uid(&self) -> &str {
        plain_uid(&self.info.uid)
    }

    /// Returns true if the sender has neither a name nor a certificate, like the sessions of a broker itself.
    pub(crate) fn is_nameless(&self) -> bool {
        self.info.region.is_none() && self.info.agent.is_none() && self.info.uid == NO_CERTIFICATE
    }

    /// Returns the sender's handle on this node. It is the same in every outgoing lane.
    pub(crate) const fn handle(&self) -> u32 {
        self.info.handle
    }

    /// Returns true if the sender is the session of this broker with this number.
    pub(crate) const fn is_session(&self, session: u64) -> bool {
        self.is_local && self.info.session == session
    }

    /// Returns the broker at which the sender's messages enter.
    pub(crate) const fn origin(&self) -> BrokerIndex {
        self.origin
    }

    /// Returns the sender's name for subscribers of `tenant`: region and agent within the same tenant, otherwise only
    /// the name of the sender's tenant.
    pub(crate) fn text(&self, tenant: &str) -> &str {
        if self.info.tenant == tenant { &self.text } else { &self.info.tenant }
    }
}

fn text(info: &AnnounceSender) -> String {
    match (&info.region, &info.agent) {
        (Some(region), Some(agent)) => format!("{region}/{agent}"),
        _ => info.tenant.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_is_shared_by_all_edges_and_forgotten_with_its_last_lane() {
        let senders = DeliveredSenders::default();
        let of = |incarnation, session| senders.of(TenantKey(1), BrokerIndex(2), incarnation, session);
        let one = of(7, 1);
        let other = of(7, 1);
        assert!(one.note(Class::Live, 5));
        assert!(!other.note(Class::Live, 5) && !other.note(Class::Live, 4), "over the other edge");
        assert!(other.note(Class::Tele, 4), "another class");
        assert!(of(8, 1).note(Class::Live, 1), "another incarnation");
        drop((one, other));
        senders.sweep();
        assert!(senders.known.lock().is_empty());
        assert!(of(7, 1).note(Class::Live, 1));
    }

    // tier: complete
    #[test]
    fn too_many_senders_are_each_on_their_own() {
        let senders = DeliveredSenders::default();
        let mut held: Vec<_> = (0..DELIVERED_SENDERS_MAX as u64)
            .map(|session| senders.of(TenantKey(0), BrokerIndex(0), 1, session))
            .collect();
        let more = || senders.of(TenantKey(0), BrokerIndex(1), 1, 1);
        assert!(!Arc::ptr_eq(&more(), &more()));
        assert_eq!(senders.known.lock().len(), held.len());
        held.pop();
        assert!(!Arc::ptr_eq(&more(), &more()), "one free entry is not worth a walk");
        drop(held);
        let one = more();
        let other = more();
        assert!(Arc::ptr_eq(&one, &other), "room again");
    }
}
