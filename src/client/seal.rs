//! End-to-end encryption: *seals* (signs and encrypts) payloads so that only their recipients can read them, and opens
//! them. `docs/develop/sealing.md` describes its use.
//!
//! The envelope is an ordinary payload, so brokers are not involved. This module never returns a payload that was not
//! sealed, and never trusts an identity that a broker reports.

mod agents;
mod envelope;
mod error;
mod replay;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use glocal_core::access::identity::certificate_facts;
use glocal_core::limits::CHAIN_CERTIFICATES_MAX;
use glocal_core::name::{Class, RawName, TenantId};
use glocal_core::time::UnixTime;
use glocal_pki::wrap::{UnwrappingKey, WrappingKey};
use rustls_pki_types::CertificateDer;

use self::agents::Senders;
pub use self::agents::{Agent, Recipient};
use self::envelope::{Contents, Id};
pub use self::error::{OpenError, SealError};
use self::replay::Replays;
use crate::limits::SEALED_RECIPIENTS_MAX;
use crate::options::{ConnectOptions, Identity, PemSource};
use crate::sync::lock;
use crate::tls;

/// *Seals* (signs and encrypts) and *opens* (decrypts and verifies) messages with one client's key. A sealer needs no
/// connection.
///
/// Share one sealer among all subscriptions of an application, because it detects replays by remembering the messages
/// that it has opened. A sealer picks up renewals of its certificate. After the key changes, create a new sealer.
///
/// ```no_run
/// # async fn example(client: glocal_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use glocal_client::{PemSource, Recipient, Sealer};
/// use std::time::Duration;
///
/// let sealer = Sealer::new(client.options())?;
///
/// // A requester.
/// let anna = Recipient::read(&PemSource::File("anna.pem".into()))?;
/// let request = sealer.seal("orders.new", b"one coffee", &anna)?;
/// let reply = client.request("orders.new", request.envelope(), Duration::from_secs(2)).await?;
/// let reply = sealer.open_reply(&request, reply.payload())?;
///
/// // The service.
/// let mut orders = client.subscribe("orders.>", None).await?;
/// while let Some(message) = orders.next().await {
///     match sealer.open(message.subject(), message.payload()) {
///         Ok(order) => message.respond(sealer.seal_reply(&order, b"ready")?).await?,
///         Err(error) => eprintln!("refused: {error}"),
///     }
/// }
/// # Ok(()) }
/// ```
pub struct Sealer {
    identity: Identity,
    own: Agent,
    chain: Mutex<Arc<OwnChain>>,
    /// Second in which the chain was last read.
    read_at: AtomicI64,
    signer: Box<dyn rustls::sign::Signer>,
    /// `None` for a key that can only sign.
    key: Option<UnwrappingKey>,
    senders: Senders,
    replays: Mutex<Replays>,
    refused: AtomicU64,
}

/// A sealed message. The sender keeps this value to open the replies.
#[derive(Clone)]
pub struct Sealed {
    envelope: Bytes,
    id: Id,
    recipients: Vec<Recipient>,
}

/// A message whose signature and sender are verified.
#[derive(Clone)]
pub struct Opened {
    payload: Bytes,
    subject: Subject,
    /// The subject in the form of [`Opened::subject`].
    display_subject: String,
    sender: Agent,
    /// `None` if the sender's key can only sign.
    reply_key: Option<WrappingKey>,
    time: UnixTime,
    id: Id,
}

impl Sealer {
    /// Reads the certificate, the key and the root. The sealer accepts senders that belong to its own tenant and whose
    /// certificates lead to that root.
    ///
    /// # Errors
    /// [`SealError`] with the file's name.
    pub fn new(options: &ConnectOptions) -> Result<Self, SealError> {
        let identity = options.identity.clone().ok_or(SealError::NoIdentity)?;
        options.check()?;
        let (own, chain) = OwnChain::read(&identity)?;
        Ok(Self {
            own,
            chain: Mutex::new(Arc::new(chain)),
            read_at: AtomicI64::new(now().0),
            signer: tls::signer(&identity)?,
            key: UnwrappingKey::new(&tls::key(&identity.key)?),
            senders: Senders::from_root(&options.root)?,
            replays: Mutex::default(),
            refused: AtomicU64::new(0),
            identity,
        })
    }

    /// Accepts only the senders that these files name, instead of the senders whose certificates lead to the root.
    ///
    /// A file with leaf certificates pins their keys, regardless of their tenant and expiry. Any CAs in such a file are
    /// ignored. A file with only CAs admits the clients of the sealer's tenant whose certificates these CAs have
    /// issued.
    ///
    /// # Errors
    /// [`SealError`] with the file's name.
    pub fn accepting(self, files: &[PemSource]) -> Result<Self, SealError> {
        Ok(Self { senders: Senders::read(files)?, ..self })
    }

    /// Returns the identity of the client that owns the sealer's key.
    #[must_use]
    pub const fn agent(&self) -> &Agent {
        &self.own
    }

    /// Returns false if the sealer's key is not a P-256 key. Such a key can seal, but cannot open messages or replies.
    #[must_use]
    pub const fn can_open(&self) -> bool {
        self.key.is_some()
    }

    /// Returns the number of envelopes that were refused.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Signs a payload for a subject, and encrypts it for 1 to 64 recipients. The sender can open the message only if
    /// it is also a recipient.
    ///
    /// # Errors
    /// [`SealError`].
    pub fn seal(&self, subject: &str, payload: &[u8], recipients: &[Recipient]) -> Result<Sealed, SealError> {
        self.seal_at(subject, payload, recipients, now())
    }

    /// Seals the reply to a request for its sender. Returns the envelope.
    ///
    /// # Errors
    /// [`SealError`].
    pub fn seal_reply(&self, request: &Opened, payload: &[u8]) -> Result<Bytes, SealError> {
        let key = request.reply_key.ok_or_else(|| SealError::KeyKind(request.sender.to_string()))?;
        let (_, envelope) = self.build_envelope(&request.subject, Some(request.id), payload, &[key], now())?;
        Ok(envelope)
    }

    /// Opens the payload of a message that has just arrived on `subject`. Refuses replays, and messages older than five
    /// minutes.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(&self, subject: &str, envelope: &[u8]) -> Result<Opened, OpenError> {
        self.count_refusal(self.open_at(subject, envelope, now()))
    }

    /// Opens a stored message or a file, at any age and any number of times. Compare [`Opened::id`] to detect
    /// duplicates.
    ///
    /// Scheduled messages and dead letters are stored under a different subject from the one that they were sealed for.
    /// For these messages, pass `None` as `subject`, and read [`Opened::subject`].
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_stored(&self, subject: Option<&str>, envelope: &[u8]) -> Result<Opened, OpenError> {
        self.count_refusal(self.open_message(subject, envelope, agents::Arrival::Stored))
    }

    /// Opens a reply. The reply must belong to this request, and must come from one of the request's recipients.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_reply(&self, request: &Sealed, envelope: &[u8]) -> Result<Opened, OpenError> {
        let responder = |contents: &Contents<'_>| {
            if contents.request_id != Some(request.id) {
                return Err(OpenError::NotTheReply);
            }
            let key = contents.chain.first().and_then(WrappingKey::of);
            let recipient = request.recipients.iter().find(|recipient| Some(recipient.key) == key);
            recipient.map(|recipient| recipient.agent().clone()).ok_or(OpenError::OtherResponder)
        };
        self.count_refusal(self.unseal(envelope, responder).and_then(|reply| self.reject_replay(reply, now())))
    }

    fn seal_at(
        &self,
        subject: &str,
        payload: &[u8],
        recipients: &[Recipient],
        now: UnixTime,
    ) -> Result<Sealed, SealError> {
        let parsed = Subject::parse(&self.own.tenant, subject).ok_or_else(|| SealError::Subject(subject.to_owned()))?;
        let mut keys: Vec<WrappingKey> = recipients.iter().map(|recipient| recipient.key).collect();
        keys.sort_unstable();
        keys.dedup();
        if !(1..=SEALED_RECIPIENTS_MAX).contains(&keys.len()) {
            return Err(SealError::Recipients(keys.len()));
        }
        let (id, envelope) = self.build_envelope(&parsed, None, payload, &keys, now)?;
        Ok(Sealed { envelope, id, recipients: recipients.to_vec() })
    }

    /// Signs and encrypts a payload. Returns the new message id and the envelope. `request_id` is set for a reply.
    fn build_envelope(
        &self,
        subject: &Subject,
        answers: Option<Id>,
        payload: &[u8],
        keys: &[WrappingKey],
        now: UnixTime,
    ) -> Result<(Id, Bytes), SealError> {
        let chain = self.chain_at(now)?;
        let contents = Contents {
            time: now,
            id: envelope::new_id()?,
            request_id: answers,
            tenant: subject.tenant.as_str(),
            subject: &subject.raw,
            chain: chain.certificates.iter().map(|der| CertificateDer::from(der.as_ref())).collect(),
            payload,
        };
        Ok((contents.id, envelope::seal(&contents, keys, self.signer.as_ref())?.into()))
    }

    /// Returns a certificate chain that is valid at `now`. A message that is signed with an invalid chain could never
    /// be opened.
    fn chain_at(&self, now: UnixTime) -> Result<Arc<OwnChain>, SealError> {
        let mut chain = lock(&self.chain);
        // After a rekey, recipients refuse the old certificate although it has not expired. The file is therefore
        // reread, at most once a second.
        let is_reread_due = self.read_at.swap(now.0, Ordering::Relaxed) != now.0;
        if is_reread_due
            && let Ok((agent, renewed)) = OwnChain::read(&self.identity)
            && agent == self.own
            && renewed.is_valid_at(now)
        {
            *chain = Arc::new(renewed);
        }
        if !chain.is_valid_at(now) {
            let (agent, renewed) = OwnChain::read(&self.identity)?;
            if agent != self.own {
                return Err(SealError::Replaced);
            }
            *chain = Arc::new(renewed);
        }
        if !chain.is_valid_at(now) {
            return Err(SealError::NotValid { from: chain.not_before.to_string(), to: chain.not_after.to_string() });
        }
        Ok(Arc::clone(&chain))
    }

    fn open_at(&self, subject: &str, envelope: &[u8], now: UnixTime) -> Result<Opened, OpenError> {
        self.reject_replay(self.open_message(Some(subject), envelope, agents::Arrival::Live)?, now)
    }

    fn open_message(
        &self,
        subject: Option<&str>,
        envelope: &[u8],
        arrival: agents::Arrival,
    ) -> Result<Opened, OpenError> {
        let opened = self.unseal(envelope, |contents| match contents.request_id {
            // Refuse a reply here. Otherwise a broker could replay it to the requester as an ordinary message.
            Some(_) => Err(OpenError::Reply),
            None => self.senders.identify(&self.own.tenant, &contents.chain, contents.time, arrival),
        })?;
        if let Some(subject) = subject
            && Subject::parse(&self.own.tenant, subject).as_ref() != Some(&opened.subject)
        {
            return Err(OpenError::Subject(opened.display_subject));
        }
        Ok(opened)
    }

    /// Decrypts an envelope and verifies its signature. `identify` decides if the owner of the signing key is accepted.
    fn unseal(
        &self,
        envelope: &[u8],
        identify: impl FnOnce(&Contents<'_>) -> Result<Agent, OpenError>,
    ) -> Result<Opened, OpenError> {
        let decrypted = envelope::decrypt(envelope, self.key.as_ref().ok_or(OpenError::KeyKind)?)?;
        let contents = decrypted.verify()?;
        let sender = identify(&contents)?;
        let subject = Subject::new(contents.tenant, contents.subject).ok_or(OpenError::Damaged)?;
        Ok(Opened {
            payload: decrypted.share(contents.payload),
            display_subject: subject.display_for(&self.own.tenant),
            subject,
            sender,
            reply_key: contents.chain.first().and_then(WrappingKey::of),
            time: contents.time,
            id: contents.id,
        })
    }

    /// Refuses a replay, and records the message's id. This must be the last check, so that a refused duplicate does
    /// not consume the id of the genuine message.
    fn reject_replay(&self, opened: Opened, now: UnixTime) -> Result<Opened, OpenError> {
        let sender = replay::Sender { tenant: opened.sender.tenant.clone(), key: opened.sender.key };
        lock(&self.replays).admit(sender, opened.id, opened.time, now)?;
        Ok(opened)
    }

    fn count_refusal(&self, result: Result<Opened, OpenError>) -> Result<Opened, OpenError> {
        self.refused.fetch_add(u64::from(result.is_err()), Ordering::Relaxed);
        result
    }
}

impl Sealed {
    /// Returns the payload to publish.
    #[must_use]
    pub fn envelope(&self) -> Bytes {
        self.envelope.clone()
    }

    /// Returns the id that the recipients see.
    #[must_use]
    pub const fn id(&self) -> [u8; 16] {
        self.id
    }
}

impl Opened {
    /// Returns the decrypted payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// Returns the signed subject. It is a plain subject of the sealer's tenant, or `T.<tenant>.<raw>`. A reply has the
    /// subject of its request.
    #[must_use]
    pub fn subject(&self) -> &str {
        &self.display_subject
    }

    /// Returns the client that signed the message.
    #[must_use]
    pub const fn sender(&self) -> &Agent {
        &self.sender
    }

    /// Returns the time of the sender's clock when it sealed the message, in whole seconds.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(self.time.0).unwrap_or_default())
    }

    /// Returns the random id that the sender has chosen. The id and the sender together identify a message.
    #[must_use]
    pub const fn id(&self) -> [u8; 16] {
        self.id
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("agent", &self.own).finish()
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealed").field("recipients", &self.recipients).field("bytes", &self.envelope.len()).finish()
    }
}

impl fmt::Debug for Opened {
    /// Omits the payload: payloads are never logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opened")
            .field("subject", &self.display_subject)
            .field("sender", &self.sender)
            .field("payload_bytes", &self.payload.len())
            .finish()
    }
}

/// A subject with its tenant. The class is omitted, because a home delivers a stored message in a different class.
#[derive(Clone, PartialEq, Eq)]
struct Subject {
    tenant: TenantId,
    raw: String,
}

impl Subject {
    fn new(tenant: &str, raw: &str) -> Option<Self> {
        RawName::parse(raw.as_bytes()).ok()?;
        Some(Self { tenant: TenantId::parse_namespace(tenant).ok()?, raw: raw.to_owned() })
    }

    /// Parses a raw name of the tenant `own`, or a qualified name with or without its class.
    fn parse(own: &TenantId, text: &str) -> Option<Self> {
        let Some(qualified) = text.strip_prefix("T.") else { return Self::new(own.as_str(), text) };
        let (tenant, rest) = qualified.split_once('.')?;
        match rest.split_once('.') {
            Some((class, raw)) if Class::from_name(class).is_some() => Self::new(tenant, raw),
            _ => Self::new(tenant, rest),
        }
    }

    fn display_for(&self, own: &TenantId) -> String {
        if self.tenant == *own { self.raw.clone() } else { format!("T.{}.{}", self.tenant, self.raw) }
    }
}

/// The sealer's certificates, leaf first, with the period in which all of them are valid.
struct OwnChain {
    certificates: Vec<CertificateDer<'static>>,
    not_before: UnixTime,
    not_after: UnixTime,
}

impl OwnChain {
    fn read(identity: &Identity) -> Result<(Agent, Self), SealError> {
        let unusable = |reason: &str| SealError::certificate(&identity.certificate, reason);
        let certificates = tls::leaf_first(identity)?;
        let agent = match certificates.first() {
            Some(leaf) if certificates.len() <= CHAIN_CERTIFICATES_MAX => Agent::of(leaf).map_err(unusable)?,
            _ => return Err(unusable("its chain is too long")),
        };
        let mut not_before = UnixTime(i64::MIN);
        let mut not_after = UnixTime(i64::MAX);
        for certificate in &certificates {
            let facts = certificate_facts(certificate).map_err(|reason| unusable(reason.template()))?;
            not_before = not_before.max(facts.not_before);
            not_after = not_after.min(facts.not_after);
        }
        Ok((agent, Self { certificates, not_before, not_after }))
    }

    fn is_valid_at(&self, now: UnixTime) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }
}

fn now() -> UnixTime {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    UnixTime(i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
}
