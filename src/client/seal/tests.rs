use std::sync::LazyLock;

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
use proptest::prelude::*;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, date_time_ymd};
use rustls_pki_types::pem::PemObject as _;

use super::*;
use crate::tests::pki::{Leaf, Pki};

const SUBJECT: &str = "orders.new";
const PAYLOAD: &[u8] = b"one coffee";
/// Noon of 2020-06-01.
const IN_2020: UnixTime = UnixTime(1_591_012_800);

/// An agent with its files.
struct Party {
    leaf: Leaf,
    sealer: Sealer,
}

fn names(tenant: &str, agent: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, agent);
    params.distinguished_name.push(DnType::OrganizationalUnitName, "hq");
    params.distinguished_name.push(DnType::OrganizationName, tenant);
    params
}

fn options(pki: &Pki, leaf: &Leaf) -> ConnectOptions {
    ConnectOptions::new(Vec::new(), pki.root_source()).identity(leaf.chain_source(), leaf.key_source())
}

fn key_of(leaf: &Leaf) -> KeyPair {
    KeyPair::from_pem(&leaf.key_pem()).unwrap()
}

impl Party {
    fn of(pki: &Pki, leaf: Leaf) -> Self {
        Self { sealer: Sealer::new(&options(pki, &leaf)).unwrap(), leaf }
    }

    fn new(pki: &Pki, tenant: &str, agent: &str) -> Self {
        Self::of(pki, pki.leaf(&names(tenant, agent)))
    }

    fn accepting(self, file: PemSource) -> Self {
        Self { sealer: self.sealer.accepting(&[file]).unwrap(), ..self }
    }

    fn recipient(&self) -> Recipient {
        Recipient::read(&self.leaf.chain_source()).unwrap().remove(0)
    }

    fn seal(&self, to: &[&Self]) -> Sealed {
        let recipients: Vec<_> = to.iter().map(|party| party.recipient()).collect();
        self.sealer.seal(SUBJECT, PAYLOAD, &recipients).unwrap()
    }

    fn open(&self, sealed: &Sealed) -> Result<Opened, OpenError> {
        self.sealer.open(SUBJECT, &sealed.envelope)
    }

    /// Does what a recipient can: changes the contents of an envelope, and encrypts them with the same head and key.
    fn rewrite(&self, sealed: &Sealed, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let (head, secret) = envelope::unwrap_key(&sealed.envelope, self.sealer.key.as_ref().unwrap()).unwrap();
        let mut plain = self.plain(sealed);
        change(&mut plain);
        envelope::encrypt(head.to_vec(), &secret, plain).unwrap()
    }

    fn plain(&self, sealed: &Sealed) -> Vec<u8> {
        envelope::decrypt(&sealed.envelope, self.sealer.key.as_ref().unwrap()).unwrap().plain.to_vec()
    }
}

fn three() -> (Pki, [Party; 3]) {
    let pki = Pki::new();
    let parties = ["alice", "anna", "carol"].map(|name| Party::new(&pki, "acme", name));
    (pki, parties)
}

#[track_caller]
fn assert_sender_refused(result: Result<Opened, OpenError>, reason: &str) {
    assert!(matches!(&result, Err(OpenError::Sender(text)) if text.contains(reason)), "{result:?}");
}

#[test]
fn each_recipient_opens_a_message_once_and_nobody_else_does() {
    let (_, [alice, anna, carol]) = three();
    let sealed = alice.seal(&[&anna, &carol, &anna]);
    for clear in [PAYLOAD, SUBJECT.as_bytes(), b"alice"] {
        assert!(!sealed.envelope.windows(clear.len()).any(|window| window == clear));
    }
    for recipient in [&anna, &carol] {
        let opened = recipient.open(&sealed).unwrap();
        assert_eq!((opened.payload(), opened.subject(), opened.id()), (PAYLOAD, SUBJECT, sealed.id()));
        assert_eq!(opened.sender().to_string(), "acme/hq/alice");
        assert!(!format!("{opened:?}").contains("coffee"));
        assert_eq!(recipient.open(&sealed).unwrap_err(), OpenError::Repeated);
        assert_eq!(recipient.sealer.refused(), 1);
    }
    assert_eq!(alice.open(&sealed).unwrap_err(), OpenError::NotARecipient);
}

#[test]
fn clear_payloads_and_later_formats_are_refused() {
    let (_, [_, anna, _]) = three();
    for clear in [&b""[..], PAYLOAD, b"GLOCALE"] {
        assert_eq!(anna.sealer.open(SUBJECT, clear).unwrap_err(), OpenError::NotSealed);
        assert_eq!(anna.sealer.open_stored(None, clear).unwrap_err(), OpenError::NotSealed);
    }
    assert_eq!(anna.sealer.open(SUBJECT, b"GLOCALE2").unwrap_err(), OpenError::Version(2));
    assert_eq!(anna.sealer.refused(), 7);
}

#[test]
fn a_message_is_bound_to_its_tenant_and_subject_but_not_to_their_form() {
    let (_, [alice, anna, _]) = three();
    let sealed = alice.seal(&[&anna]);
    for other in ["orders.cancel", "T.beta.live.orders.new", "T.", ""] {
        assert_eq!(anna.sealer.open(other, &sealed.envelope).unwrap_err(), OpenError::Subject(SUBJECT.into()));
    }
    for same in ["T.acme.ctrl.orders.new", "T.acme.orders.new"] {
        anna.sealer.open_stored(Some(same), &sealed.envelope).unwrap();
    }
    anna.open(&sealed).expect("a refused copy does not use up the id");

    let granted = alice.sealer.seal("T.beta.live.orders.new", b"", &[anna.recipient()]).unwrap();
    assert_eq!(anna.open(&granted).unwrap_err(), OpenError::Subject("T.beta.orders.new".into()));
    assert!(matches!(alice.sealer.seal("a..b", b"", &[anna.recipient()]), Err(SealError::Subject(_))));
}

#[test]
fn a_recipient_can_neither_pass_a_message_on_nor_change_it() {
    let (_, [alice, anna, carol]) = three();
    let secret = glocal_pki::wrap::new_secret().unwrap();
    let head = envelope::encode_head(&[carol.recipient().key], &secret).unwrap();
    let forwarded = envelope::encrypt(head, &secret, anna.plain(&alice.seal(&[&anna]))).unwrap();
    assert_eq!(carol.sealer.open(SUBJECT, &forwarded).unwrap_err(), OpenError::Signature);

    let sealed = alice.seal(&[&anna, &carol]);
    let changed = anna.rewrite(&sealed, |plain| plain.extend(b" and a cake"));
    assert_eq!(carol.sealer.open(SUBJECT, &changed).unwrap_err(), OpenError::Signature);
    carol.sealer.open(SUBJECT, &anna.rewrite(&sealed, |_| ())).unwrap();
}

#[test]
fn old_messages_open_only_as_stored_ones() {
    let (_, [alice, anna, _]) = three();
    let old = alice.sealer.seal_at(SUBJECT, PAYLOAD, &[anna.recipient()], IN_2020).unwrap();
    assert!(matches!(anna.open(&old), Err(OpenError::Time { .. })));
    for _ in 0..2 {
        assert_eq!(anna.sealer.open_stored(None, &old.envelope).unwrap().subject(), SUBJECT);
    }
    anna.sealer.open_at(SUBJECT, &old.envelope, UnixTime(IN_2020.0 + 300)).unwrap();
}

#[test]
fn both_ends_outlast_a_renewal_and_an_ended_certificate_signs_nothing() {
    let (pki, [_, anna, _]) = three();
    let mut params = names("acme", "alice");
    params.not_after = date_time_ymd(2021, 1, 1);
    let first = pki.leaf(&params);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &first.chain_pem).unwrap();
    let from_file = options(&pki, &first).identity(PemSource::File(file.path().into()), first.key_source());
    let alice = Sealer::new(&from_file).unwrap();
    let to = [anna.recipient()];
    let stored = alice.seal_at(SUBJECT, PAYLOAD, &to, IN_2020).unwrap();
    assert!(matches!(alice.seal(SUBJECT, PAYLOAD, &to), Err(SealError::NotValid { .. })));

    let thief = Sealer::new(&from_file).unwrap();
    Arc::get_mut(&mut lock(&thief.chain)).unwrap().not_after = UnixTime(i64::MAX);
    assert_sender_refused(anna.open(&thief.seal(SUBJECT, PAYLOAD, &to).unwrap()), "was not valid");

    std::fs::write(&file, pki.leaf(&names("acme", "alice")).chain_pem).unwrap();
    assert!(matches!(alice.seal(SUBJECT, PAYLOAD, &to), Err(SealError::Replaced)));
    std::fs::write(&file, pki.leaf_for(&names("acme", "alice"), key_of(&first)).chain_pem).unwrap();
    let renewed_anna = Party::of(&pki, pki.leaf_for(&names("acme", "anna"), key_of(&anna.leaf)));
    renewed_anna.open(&alice.seal(SUBJECT, PAYLOAD, &to).unwrap()).unwrap();
    assert_eq!(renewed_anna.sealer.open_stored(None, &stored.envelope).unwrap().payload(), PAYLOAD);
}

#[test]
fn by_default_only_agents_of_the_own_tenant_under_the_root_are_senders() {
    let (pki, [_, anna, _]) = three();
    assert_sender_refused(anna.open(&Party::new(&pki, "beta", "bob").seal(&[&anna])), "another tenant");
    assert_sender_refused(anna.open(&Party::new(&Pki::new(), "acme", "alice").seal(&[&anna])), "no accepted CA");

    // The certificate of a dedicated edge has the tenant's name.
    let mut params = names("acme", "b1");
    params.subject_alt_names.push(rcgen::SanType::URI("glocal://node/hq/b1".try_into().unwrap()));
    let broker = pki.leaf(&params);
    assert!(Sealer::new(&options(&pki, &broker)).unwrap_err().to_string().contains("of a broker"));
    assert!(Recipient::read(&broker.chain_source()).unwrap_err().to_string().contains("of a broker"));
    let disguised = Party::of(&pki, pki.leaf_for(&names("acme", "b1"), key_of(&broker)));
    Arc::get_mut(&mut lock(&disguised.sealer.chain)).unwrap().certificates = broker.chain;
    // In any other second, the sealer would read its own certificate again.
    let read_at = UnixTime(disguised.sealer.read_at.load(Ordering::Relaxed));
    let sealed = disguised.sealer.seal_at(SUBJECT, PAYLOAD, &[anna.recipient()], read_at).unwrap();
    assert_sender_refused(anna.open(&sealed), "of a broker");
}

#[test]
fn the_file_of_an_agent_stands_for_its_key_and_not_for_its_region() {
    let (pki, [alice, anna, _]) = three();
    let bob = Party::new(&pki, "beta", "bob");
    let anna = anna.accepting(bob.leaf.chain_source());
    assert_sender_refused(anna.open(&alice.seal(&[&anna])), "not an accepted one");
    let renamed = Party::of(&pki, Pki::new().leaf_for(&names("acme", "boss"), key_of(&bob.leaf)));
    assert_eq!(anna.open(&renamed.seal(&[&anna])).unwrap().sender().to_string(), "beta/hq/bob");
}

#[test]
fn the_file_of_a_ca_replaces_the_root() {
    let (_, [alice, anna, _]) = three();
    let own_ca = Pki::new();
    let anna = anna.accepting(own_ca.root_source());
    anna.open(&Party::new(&own_ca, "acme", "press").seal(&[&anna])).unwrap();
    assert_sender_refused(anna.open(&Party::new(&own_ca, "beta", "bob").seal(&[&anna])), "another tenant");
    assert_sender_refused(anna.open(&alice.seal(&[&anna])), "no accepted CA");
}

#[test]
fn a_reply_counts_only_for_its_request_and_from_a_recipient() {
    let (_, [alice, anna, carol]) = three();
    let request = alice.seal(&[&anna]);
    let opened = anna.open(&request).unwrap();
    let reply = anna.sealer.seal_reply(&opened, b"ready").unwrap();
    let refusal = |request: &Sealed, envelope: &[u8]| alice.sealer.open_reply(request, envelope).unwrap_err();

    assert_eq!(refusal(&alice.seal(&[&anna]), &reply), OpenError::NotTheReply);
    assert_eq!(refusal(&request, &anna.seal(&[&alice]).envelope), OpenError::NotTheReply);
    assert_eq!(refusal(&request, &carol.sealer.seal_reply(&opened, b"no").unwrap()), OpenError::OtherResponder);
    assert_eq!(refusal(&request, b"ready"), OpenError::NotSealed);
    assert_eq!(alice.sealer.open(SUBJECT, &reply).unwrap_err(), OpenError::Reply);
    assert_eq!(alice.sealer.open_stored(None, &reply).unwrap_err(), OpenError::Reply);

    let answer = alice.sealer.open_reply(&request, &reply).unwrap();
    assert_eq!((answer.payload(), answer.sender().name()), (&b"ready"[..], Some("hq/anna")));
    assert_eq!(refusal(&request, &reply), OpenError::Repeated);
}

#[test]
fn a_key_of_another_kind_signs_but_receives_nothing() {
    let (pki, [alice, anna, _]) = three();
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let press = Party::of(&pki, pki.leaf_for(&names("acme", "press"), key));
    let opened = anna.open(&press.seal(&[&anna])).unwrap();
    assert!(matches!(anna.sealer.seal_reply(&opened, b""), Err(SealError::KeyKind(_))));
    assert!(matches!(Recipient::read(&press.leaf.chain_source()), Err(SealError::KeyKind(_))));
    assert_eq!(press.open(&alice.seal(&[&anna])).unwrap_err(), OpenError::KeyKind);
}

#[test]
fn a_message_has_from_1_to_64_recipients() {
    let (pki, [alice, anna, _]) = three();
    let other = |_| Recipient::from_der(&pki.agent("worker").chain[0]).unwrap();
    let recipients: Vec<_> = std::iter::once(anna.recipient()).chain((0..64).map(other)).collect();
    anna.open(&alice.sealer.seal(SUBJECT, b"", &recipients[..64]).unwrap()).unwrap();
    assert!(matches!(alice.sealer.seal(SUBJECT, b"", &recipients), Err(SealError::Recipients(65))));
    assert!(matches!(alice.sealer.seal(SUBJECT, b"", &[]), Err(SealError::Recipients(0))));
    assert!(Recipient::read(&pki.root_source()).unwrap_err().to_string().contains("of a CA"));
}

#[test]
fn the_envelope_in_the_document_opens() {
    let (_, section) = include_str!("../../../docs/reference/protocol.md").split_once("### A test vector").unwrap();
    let base64 = section.split("```").nth(1).unwrap().strip_prefix("text").unwrap();
    let pem = format!("-----BEGIN CERTIFICATE-----{base64}-----END CERTIFICATE-----\n");
    let vector = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();

    let pki = Pki::new();
    let leaf = |name, byte| {
        let key: Pkcs8V1Der<'_> = PrivateKey::from_private_key(&ECDH_P256, &[byte; 32]).unwrap().as_der().unwrap();
        pki.leaf_for(&names("acme", name), KeyPair::try_from(key.as_ref()).unwrap())
    };
    let anna = Party::of(&pki, leaf("anna", 0x22)).accepting(leaf("alice", 0x11).chain_source());
    let opened = anna.sealer.open_at(SUBJECT, &vector, UnixTime(1_800_000_000)).unwrap();
    assert_eq!((opened.payload(), opened.id()), (PAYLOAD, [0x55; 16]));
    assert_eq!(*envelope::unwrap_key(&vector, anna.sealer.key.as_ref().unwrap()).unwrap().1, [0x44; 32]);
}

/// A recipient, with a message for it and another one.
static SAMPLE: LazyLock<(Party, Sealed)> = LazyLock::new(|| {
    let (_, [alice, anna, carol]) = three();
    let sealed = alice.seal(&[&anna, &carol]);
    (anna, sealed)
});

#[test]
fn no_changed_byte_and_no_truncation_opens() {
    let (anna, sealed) = &*SAMPLE;
    for at in 0..sealed.envelope.len() {
        let mut changed = sealed.envelope.to_vec();
        changed[at] ^= 1 << (at % 8);
        assert!(anna.sealer.open_stored(None, &changed).is_err(), "byte {at}");
        assert!(anna.sealer.open_stored(None, &sealed.envelope[..at]).is_err(), "{at} bytes");
    }
}

/// Position, number of bytes to remove, and bytes to insert.
type Mutation = (prop::sample::Index, usize, Vec<u8>);

fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
    let inserted = prop::collection::vec(prop_oneof![Just(0), Just(1), Just(0xff), any::<u8>()], 0..4);
    prop::collection::vec((any::<prop::sample::Index>(), 0..4usize, inserted), 1..4)
}

fn mutate(bytes: &mut Vec<u8>, mutations: &[Mutation]) {
    for (position, removed, inserted) in mutations {
        // Every second mutation is among the counts and lengths at the beginning.
        let at = position.index(if removed % 2 == 0 { bytes.len() } else { 130 });
        bytes.splice(at..(at + removed).min(bytes.len()), inserted.iter().copied());
    }
}

proptest! {
    #[test]
    fn mutated_envelopes_never_panic_and_never_open(mutations in mutations()) {
        let (anna, sealed) = &*SAMPLE;
        let mut outside = sealed.envelope.to_vec();
        mutate(&mut outside, &mutations);
        // These mutations pass the cipher, and reach the parser and the signature.
        let inside = anna.rewrite(sealed, |plain| mutate(plain, &mutations));
        for envelope in [outside, inside] {
            prop_assert_eq!(anna.sealer.open_stored(None, &envelope).is_ok(), envelope == sealed.envelope);
        }
    }
}
