//! Holds this broker's keys for a *sealed* tenant, whose payloads are encrypted between the brokers that may read them
//! (its *members*). It selects the keys that encrypt and decrypt frames, and detects replays.
//!
//! Each member derives a key for each of its lanes from the tenant key and a random salt. The nonce is a counter that
//! all threads share. A counter only grows, and a new one always gets a new salt, so no nonce repeats. The cryptography
//! is behind [`TenantSecret`]. `docs/develop/sealing.md` has the rules.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwapOption, Guard};

use crate::access::bundle::{Sealing, Section, TenantKeyId};
use crate::deny::Deny;
use crate::limits::SEAL_OLD_KEY_MS;
use crate::name::NodeId;
use crate::quota::memory::Account;
use crate::time::Time;

mod key;
mod window;

pub use key::{Key, Lane, Sealer};

/// Random input of a derived key.
pub type Salt = [u8; 16];
/// Authentication tag of a frame.
pub type Tag = [u8; 16];
/// Collision-resistant digest of a short list.
pub type Digest = [u8; 16];

/// A decrypted tenant key. Its bytes never leave the implementation.
pub trait TenantSecret: fmt::Debug + Send + Sync {
    /// Returns a random salt, or `None` if the system has no random numbers.
    fn new_salt(&self) -> Option<Salt>;

    /// Derives the key of one lane.
    fn derive(&self, salt: &Salt, info: &[u8]) -> Option<Arc<dyn FrameCipher>>;

    /// Returns the digest of some bytes.
    fn digest(&self, bytes: &[u8]) -> Digest;
}

/// Authenticated encryption with one derived key.
pub trait FrameCipher: fmt::Debug + Send + Sync {
    /// Encrypts `text` in place. The caller must never use a counter twice.
    fn seal(&self, counter: u64, associated: &[u8], text: &mut [u8]) -> Option<Tag>;

    /// Decrypts `text` in place. Returns false if the tag does not match. `text` must not be used in that case.
    fn open(&self, counter: u64, associated: &[u8], tag: &Tag, text: &mut [u8]) -> bool;
}

/// State of one tenant's sealing on this broker.
#[derive(Debug)]
pub struct Seal {
    is_on: AtomicBool,
    /// `None` unless this broker is a member.
    keys: ArcSwapOption<Keys>,
}

/// Keys of a member.
#[derive(Debug)]
pub struct Keys {
    /// Key of the section in force; `None` if the section has no copy that this broker can decrypt.
    current: Option<Arc<Key>>,
    /// The previous key, and the time until which it may decrypt frames.
    previous: Option<(Arc<Key>, Time)>,
}

impl Keys {
    /// Returns the key for sealing new frames.
    #[must_use]
    pub fn current(&self) -> Option<&Key> {
        self.current.as_deref()
    }

    /// Returns the key with this id, if it may still open frames.
    #[must_use]
    pub fn find(&self, id: TenantKeyId, now: Time) -> Option<&Key> {
        if let Some(key) = self.current()
            && key.id() == id
        {
            return Some(key);
        }
        let (key, until) = self.previous.as_ref()?;
        if now < *until && key.id() == id { Some(&**key) } else { None }
    }
}

impl Seal {
    /// Returns the state for a section. This broker only relays a sealed tenant until [`Self::unlock`].
    pub(crate) fn new(section: &Section) -> Self {
        Self { is_on: AtomicBool::new(section.is_sealed()), keys: ArcSwapOption::empty() }
    }

    /// Switches sealing on or off for a newer section. A sealed tenant keeps its keys until [`Self::unlock`].
    pub(crate) fn renew(&self, section: &Section) {
        let was_on = self.is_on.swap(section.is_sealed(), Ordering::AcqRel);
        if was_on && !section.is_sealed() {
            self.keys.store(None);
        }
    }

    /// Takes this broker's key from the section. `unwrap` decrypts it, and is called only for a new key. The replay
    /// windows of the key are reserved in `memory`.
    pub(crate) fn unlock(
        &self,
        section: &Section,
        own: &NodeId,
        now: Time,
        memory: &Arc<Account>,
        unwrap: impl FnOnce(&Sealing) -> Option<Box<dyn TenantSecret>>,
    ) {
        let Some(sealing) = section.sealing().filter(|sealing| sealing.member(own).is_some()) else {
            self.keys.store(None);
            return;
        };
        let known = self.keys.load_full();
        let replaced = known.as_ref().and_then(|keys| keys.current.clone());
        // The same key must keep its counters and its replay windows.
        if replaced.as_ref().is_some_and(|key| key.id() == sealing.key_id) {
            return;
        }
        let previous = match replaced {
            Some(key) => Some((key, now.plus_millis(SEAL_OLD_KEY_MS))),
            None => known.and_then(|keys| keys.previous.clone()),
        };
        let key = |secret| Arc::new(Key::new(&section.tenant, &sealing, own, secret, Arc::clone(memory)));
        let current = unwrap(&sealing).map(key);
        self.keys.store(Some(Arc::new(Keys { current, previous })));
    }

    /// Returns true if the tenant's messages may cross an edge only with a seal.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Returns the keys, or `None` unless this broker is a member.
    pub fn keys(&self) -> Guard<Option<Arc<Keys>>> {
        self.keys.load()
    }

    /// Checks that clients of this broker may read the tenant's messages.
    ///
    /// # Errors
    /// [`Deny::SealedElsewhere`].
    #[inline]
    pub fn check_read(&self) -> Result<(), Deny> {
        if self.is_on() && self.keys().is_none() { Err(Deny::SealedElsewhere) } else { Ok(()) }
    }

    /// Checks that clients of this broker may publish in the tenant.
    ///
    /// # Errors
    /// [`Deny::SealedElsewhere`] or [`Deny::NoKey`].
    #[inline]
    pub fn check_write(&self) -> Result<(), Deny> {
        if !self.is_on() {
            return Ok(());
        }
        match self.keys().as_deref() {
            None => Err(Deny::SealedElsewhere),
            Some(Keys { current: None, .. }) => Err(Deny::NoKey),
            Some(_) => Ok(()),
        }
    }
}
