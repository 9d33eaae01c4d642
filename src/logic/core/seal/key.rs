//! Derives the keys that encrypt a tenant's frames between brokers from one tenant key. Each sending broker has a key
//! and a counter for each *lane*, its queue for one message class.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::window::Window;
use super::{Digest, FrameCipher, Salt, TenantSecret};
use crate::access::bundle::{Sealing, TenantKeyId};
use crate::count::Drop as DropReason;
use crate::limits::{SEAL_KEY_BYTES_MAX, SEALED_LANE_RESERVED_BYTES};
use crate::name::{Class, NodeId, TenantId};
use crate::quota::memory::{Account, Reserved};

/// Number of lanes of a tenant: each class, for its own and for granted messages.
const LANES: usize = 2 * Class::ALL.len();

/// Lane of a tenant. Each origin has a separate derived key for each lane.
#[derive(Clone, Copy, Debug)]
pub struct Lane {
    /// Class of the messages.
    pub class: Class,
    /// True for granted messages.
    pub is_granted: bool,
}

impl Lane {
    fn index(self) -> usize {
        2 * self.class.index() + usize::from(self.is_granted)
    }
}

/// A derived key, and a counter that is used for no other frame.
#[derive(Debug)]
pub struct Sealer {
    /// Salt of the key.
    pub salt: Salt,
    /// The counter.
    pub counter: u64,
    /// The key.
    pub cipher: Arc<dyn FrameCipher>,
}

#[derive(Clone, Debug)]
struct Derived {
    salt: Salt,
    cipher: Arc<dyn FrameCipher>,
}

/// One lane of this broker.
#[derive(Debug, Default)]
struct Sending {
    derived: Option<Derived>,
    /// Size of the frames under this derived key.
    bytes: u64,
    /// Last counter. It continues under a new salt, so one window at a target covers all salts.
    counter: u64,
}

/// One lane of another member.
#[derive(Debug, Default)]
struct Receiving {
    /// Key of the last frame that was accepted.
    derived: Option<Derived>,
    window: Window,
    /// Memory reservation for the key and the window, made at the first frame.
    memory: Option<Reserved>,
}

type ReceivingLanes = [Mutex<Receiving>; LANES];

/// A tenant key with the state of all lanes.
#[derive(Debug)]
pub struct Key {
    id: TenantKeyId,
    tenant: TenantId,
    own: NodeId,
    secret: Box<dyn TenantSecret>,
    members: Box<[NodeId]>,
    sending: [Mutex<Sending>; LANES],
    /// State of each member's lanes, allocated at the member's first frame.
    receiving: Box<[OnceLock<Box<ReceivingLanes>>]>,
    memory: Arc<Account>,
}

impl Key {
    pub(super) fn new(
        tenant: &TenantId,
        sealing: &Sealing,
        own: &NodeId,
        secret: Box<dyn TenantSecret>,
        memory: Arc<Account>,
    ) -> Self {
        Self {
            id: sealing.key_id,
            tenant: tenant.clone(),
            own: own.clone(),
            secret,
            members: sealing.members.iter().map(|member| member.node.clone()).collect(),
            sending: Default::default(),
            receiving: sealing.members.iter().map(|_| OnceLock::new()).collect(),
            memory,
        }
    }

    /// Returns the id.
    pub const fn id(&self) -> TenantKeyId {
        self.id
    }

    /// Returns the position of a broker among the members, or `None` if it is not one.
    #[must_use]
    pub fn member_index(&self, node: &NodeId) -> Option<u8> {
        u8::try_from(self.members.iter().position(|member| member == node)?).ok()
    }

    /// Returns the digest of some bytes.
    #[must_use]
    pub fn digest(&self, bytes: &[u8]) -> Digest {
        self.secret.digest(bytes)
    }

    /// Returns the key and the counter for one frame of `bytes` bytes. Returns `None` if no key can be derived.
    #[must_use]
    pub fn sealer(&self, lane: Lane, bytes: usize) -> Option<Sealer> {
        let mut sending = self.sending.get(lane.index())?.lock();
        if sending.derived.is_none() || sending.bytes >= SEAL_KEY_BYTES_MAX {
            sending.derived = Some(self.derive(&self.own, lane, self.secret.new_salt()?)?);
            sending.bytes = 0;
        }
        sending.bytes += bytes as u64;
        sending.counter += 1;
        let Derived { salt, cipher } = sending.derived.clone()?;
        Some(Sealer { salt, counter: sending.counter, cipher })
    }

    /// Decrypts a frame of `origin`, and refuses replays. `position` is the origin's incarnation and the frame's
    /// counter. `open` must authenticate both with the given key.
    ///
    /// # Errors
    /// [`DropReason::BadSeal`] or [`DropReason::Replayed`]. Nothing has changed in that case.
    pub fn open(
        &self,
        origin: &NodeId,
        lane: Lane,
        salt: Salt,
        position: (u64, u64),
        open: impl FnOnce(&dyn FrameCipher) -> bool,
    ) -> Result<(), DropReason> {
        let state = self.receiving_from(origin, lane).ok_or(DropReason::BadSeal)?;
        let known = state.lock().derived.clone().filter(|derived| derived.salt == salt);
        let derived = known.or_else(|| self.derive(origin, lane, salt)).ok_or(DropReason::BadSeal)?;
        // The lock is not held during decryption, because a large frame takes a millisecond.
        if !open(&*derived.cipher) {
            return Err(DropReason::BadSeal);
        }

        let (incarnation, counter) = position;
        let mut state = state.lock();
        if !state.window.accept(incarnation, counter) {
            return Err(DropReason::Replayed);
        }
        state.derived = Some(derived);
        if state.memory.is_none() {
            // The number of members limits this memory, so it is reserved by force. An authentic frame is never refused
            // for lack of memory.
            state.memory.insert(Reserved::new(Arc::clone(&self.memory))).force(SEALED_LANE_RESERVED_BYTES);
        }
        Ok(())
    }

    fn receiving_from(&self, origin: &NodeId, lane: Lane) -> Option<&Mutex<Receiving>> {
        let lanes = self.receiving.get(usize::from(self.member_index(origin)?))?;
        lanes.get_or_init(Box::default).get(lane.index())
    }

    fn derive(&self, origin: &NodeId, lane: Lane, salt: Salt) -> Option<Derived> {
        let sender = if lane.is_granted { "granted" } else { "own" };
        // No name contains a space, so the fields are unambiguous.
        let info = format!("glocal lane key 1 {} {origin} {} {sender}", self.tenant, lane.class.as_str());
        Some(Derived { salt, cipher: self.secret.derive(&salt, info.as_bytes())? })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::*;
    use crate::access::bundle::Member;
    use crate::fixtures::{node, tenant};
    use crate::seal::Tag;

    /// Secret that numbers its salts, and encrypts nothing.
    #[derive(Debug, Default)]
    struct Counting(AtomicU8);

    impl TenantSecret for Counting {
        fn new_salt(&self) -> Option<Salt> {
            Some([self.0.fetch_add(1, Ordering::Relaxed); 16])
        }

        fn derive(&self, _: &Salt, _: &[u8]) -> Option<Arc<dyn FrameCipher>> {
            Some(Arc::new(Self::default()))
        }

        fn digest(&self, _: &[u8]) -> Digest {
            Digest::default()
        }
    }

    impl FrameCipher for Counting {
        fn seal(&self, _: u64, _: &[u8], _: &mut [u8]) -> Option<Tag> {
            None
        }

        fn open(&self, _: u64, _: &[u8], _: &Tag, _: &mut [u8]) -> bool {
            false
        }
    }

    const LANE: Lane = Lane { class: Class::Live, is_granted: false };

    fn key() -> Key {
        let members = ["r/a", "r/b"].map(|name| Member { node: node(name), copy: None }).to_vec();
        let sealing = Sealing { key_id: TenantKeyId::default(), members };
        Key::new(
            &tenant("acme"),
            &sealing,
            &node("r/a"),
            Box::<Counting>::default(),
            Arc::new(Account::new(Arc::default())),
        )
    }

    #[test]
    fn a_derived_key_is_replaced_at_its_limit_and_the_counter_continues() {
        let key = key();
        let half = usize::try_from(SEAL_KEY_BYTES_MAX / 2).unwrap();
        let taken = [half, half - 1, 1, 1].map(|bytes| key.sealer(LANE, bytes).unwrap());
        assert_eq!(taken.map(|sealer| (sealer.salt[0], sealer.counter)), [(0, 1), (0, 2), (0, 3), (1, 4)]);
    }

    #[test]
    fn only_an_authentic_frame_of_a_member_moves_the_window() {
        let key = key();
        let open = |origin, salt, counter, fits| key.open(&node(origin), LANE, [salt; 16], (1, counter), |_| fits);
        assert_eq!(open("r/b", 0, u64::MAX, false), Err(DropReason::BadSeal));
        assert_eq!(open("r/c", 0, 1, true), Err(DropReason::BadSeal));
        assert_eq!([open("r/b", 0, 1, true), open("r/b", 1, 2, true)], [Ok(()), Ok(())]);
        assert_eq!(open("r/b", 0, 1, true), Err(DropReason::Replayed), "under an earlier salt");
        let memory = Arc::clone(&key.memory);
        assert_eq!(memory.reserved(), SEALED_LANE_RESERVED_BYTES, "one window");
        drop(key);
        assert_eq!(memory.reserved(), 0);
    }
}
