use super::*;
use crate::fixtures::{filter, label, node, tenant};
use glocal_core::access::bundle::{
    AgentRule, Bundle, EdgeEntry, EdgeTerms, Extension, Grant, GrantAccess, IssuerEntry, NodeEntry, Revocation,
    SectionEntry, SectionId, TenantAnswer, TenantChange, TenantPart, TenantRequest,
};
use glocal_core::access::identity::KeyId;
use glocal_core::name::HostPort;
use glocal_core::quota::rate::RateLimits;
use glocal_core::text::hex;
use glocal_core::time::UnixTime;
use proptest::prelude::*;

fn listed(mark: u8) -> SectionEntry {
    SectionEntry { digest: [mark; 32], id: Some(SectionId([mark + 6; 16])) }
}

fn full_section() -> Section {
    Section {
        issuers: vec![IssuerEntry { key: KeyId([7; 32]), regions: vec![label("ra"), label("rb")] }],
        edges: vec![label("g-a")],
        grants: vec![Grant {
            name: label("reports"),
            tenant: tenant("beta"),
            access: GrantAccess::Read,
            filter: filter("reports.>"),
            expires: Some(UnixTime(1_800_000_000)),
        }],
        weight: 3,
        sessions_max: 1000,
        revocations: vec![
            Revocation::Serial { issuer: KeyId([7; 32]), serial: vec![1, 2, 3] },
            Revocation::IssuedBefore { region: label("ra"), agent: Some(label("x")), before: UnixTime(1_700_000_000) },
            Revocation::IssuedBefore { region: label("rb"), agent: None, before: UnixTime(-1) },
        ],
        rules: vec![AgentRule {
            region: None,
            agent: Some(label("x")),
            deny: true,
            write: false,
            filter: filter("*.secret"),
            fleet: Default::default(),
        }],
        owner_only_replies: true,
        administrators: glocal_core::access::bundle::Administrators { agents: vec![node("ra/x")], revision: 300 },
        streams: Some(glocal_core::access::bundle::StreamTerms::new(node("ra/n1"))),
        ..Section::new(tenant("acme"), [9; 32])
    }
}

fn full_head() -> Head {
    let mut with_clients = NodeEntry::new(node("g/n1"), tenant("operator"), vec![KeyId([7; 32])]);
    with_clients.clients.nats = HostPort::new("::1", 4222).ok();
    let without = NodeEntry::new(node("ra/n1"), tenant("operator"), vec![KeyId([7; 32])]);
    Head {
        epoch: 2,
        version: 300,
        roots: vec![KeyId([1; 32])],
        nodes: vec![with_clients, without],
        superusers: vec![tenant("cresco-system")],
        edges: vec![EdgeEntry { name: label("g-a"), a: node("g/n1"), b: node("ra/n1") }],
        resigner: Some(node("g/n1")),
        revocations: vec![Revocation::Serial { issuer: KeyId([7; 32]), serial: vec![5] }],
        sections: vec![listed(3), listed(4)],
        ..Head::empty(label("demo"), UnixTime(1_700_000_000), UnixTime(1_702_592_000))
    }
}

fn envelope() -> Envelope {
    let head = encode_head(&full_head()).unwrap();
    let sections = vec![encode_section(&full_section()).unwrap()];
    let bundle_key_cert = vec![0x30, 0];
    let signature = vec![8; SIGNATURE_BYTES];
    let earlier = EarlierSections {
        until: 1_700_000_000,
        bundle_key_cert: bundle_key_cert.clone(),
        head: head.clone(),
        signature: signature.clone(),
        sections: sections.clone(),
    };
    Envelope {
        node: Some("g/n1".to_owned()),
        earlier: vec![earlier],
        ..Envelope::new(bundle_key_cert, head, signature, sections)
    }
}

#[test]
fn everything_survives_encoding() {
    assert_eq!(decode_head(&encode_head(&full_head()).unwrap()).unwrap(), full_head());
    assert_eq!(decode_section(&encode_section(&full_section()).unwrap()).unwrap(), full_section());
    let limits = RateLimits {
        messages_per_s: Some(1),
        bytes_per_s: Some(u64::MAX),
        burst_ms: 3,
        live_percent: 4,
        ctrl_percent: 5,
        session_messages_per_s: Some(6),
        session_bytes_per_s: Some(7),
    };
    let limited = Section { limits, ..full_section() };
    assert_eq!(decode_section(&encode_section(&limited).unwrap()).unwrap(), limited);
    let percent = Section { limits: RateLimits { live_percent: 99, ..RateLimits::NONE }, ..full_section() };
    assert_eq!(decode_section(&encode_section(&percent).unwrap()).unwrap(), percent, "whatever of them is set");
    let terms = EdgeTerms {
        class_weights: [1, 2, 3, 4],
        bytes_per_s: Some(5),
        class_bytes_per_s: [None, Some(6), Some(u64::MAX), None],
    };
    let held = Section { memory_bytes: Some(u64::MAX), ..full_section() };
    for section in [held, Section { terms, ..full_section() }, Section { terms, ..limited }] {
        assert_eq!(decode_section(&encode_section(&section).unwrap()).unwrap(), section);
    }
    assert_eq!(Envelope::decode(&envelope().encode().unwrap()).unwrap(), envelope());
    let part = full_section().part();
    for change in [None, Some(TenantChange { base: [4; 32], part: part.clone() })] {
        let request = TenantRequest { at: UnixTime(1_700_000_000), change };
        let signed =
            SignedRequest { signature: vec![5; 70], ..SignedRequest::new(vec![vec![1, 2]], &request).unwrap() };
        let decoded = SignedRequest::decode(&signed.encode().unwrap()).unwrap();
        assert_eq!((decoded.request().unwrap(), decoded), (request, signed));
    }
    for answer in [Ok(TenantAnswer { version: 300, digest: [4; 32], part }), Err("why".to_owned())] {
        assert_eq!(decode_answer(&encode_answer(&answer).unwrap()).unwrap(), answer);
    }
    let mut head = full_head();
    head.sections = vec![listed(3)];
    assert!(Bundle::assemble(head, vec![([3; 32], full_section())]).is_ok(), "the example is a real bundle");
}

#[test]
fn a_grant_for_requests_has_the_bytes_of_one_that_gives_nothing() {
    let with =
        |access, names| Section { grants: vec![crate::fixtures::grant("g", "beta", access, names)], ..full_section() };
    let bytes = encode_section(&with("request", "svc.>")).unwrap();
    assert_eq!(bytes, encode_section(&with("read", "$JS.FC.REQUEST.svc.>")).unwrap());
    assert_eq!(decode_section(&bytes).unwrap(), with("request", "svc.>"));
}

#[test]
fn golden_bytes_stay() {
    let mut head = Head::empty(label("demo"), UnixTime(100), UnixTime(200));
    head.roots = vec![KeyId([1; 32])];
    head.sections = vec![listed(3)];
    let root = "01".repeat(32);
    let digest = "03".repeat(32);
    let id = "09".repeat(16);
    assert_eq!(
        hex(&encode_head(&head).unwrap()),
        // form, fabric, epoch, version, roots, nodes, superusers, edges, payload, id form, re-signer, revoked,
        // sections, dates
        format!("01 04{} 01 01 01{root} 00 00 00 fc00001000 00 00 00 01{digest}{id} c8 fb9001", hex(b"demo"))
            .replace(' ', "")
    );

    let section = Section::new(tenant("acme"), [9; 32]);
    let nonce = "09".repeat(32);
    assert_eq!(
        hex(&encode_section(&section).unwrap()),
        // form, tenant, nonce, issuers, edges, grants, weight, sessions, limits, terms, memory, revocations, rules,
        // replies, administrators, revision, streams
        format!(
            "01 04{}{nonce} 00 00 00 01 00 0000fbe80364640000 0404020100 00000000 00 00 00 00 00 00 00",
            hex(b"acme")
        )
        .replace(' ', "")
    );
    let limits = RateLimits { messages_per_s: Some(200), session_bytes_per_s: Some(3), ..RateLimits::NONE };
    let mut terms = EdgeTerms { class_weights: [4, 4, 2, 3], bytes_per_s: Some(9), ..EdgeTerms::DEFAULT };
    terms.class_bytes_per_s[3] = Some(8);
    assert_eq!(
        hex(&encode_section(&Section { limits, terms, memory_bytes: Some(4096), ..section }).unwrap()),
        format!(
            "01 04{}{nonce} 00 00 00 01 00 01c800fbe8036464000103 040402030109 0000000108 01fb0010 00 00 00 00 00 00",
            hex(b"acme")
        )
        .replace(' ', "")
    );
    let part = TenantPart { owner_only_replies: true, ..TenantPart::default() };
    let request = TenantRequest { at: UnixTime(100), change: Some(TenantChange { base: [9; 32], part: part.clone() }) };
    let request = SignedRequest::new(vec![vec![1]], &request).unwrap();
    // form, time, change: digest, grants, rules, replies, revocations
    assert_eq!(hex(&request.body), format!("01 c8 01{nonce} 00 00 01 00").replace(' ', ""));
    assert_eq!(request.signed_bytes(), [b"glocal request of a tenant's administrator\0", &request.body[..]].concat());
    assert_eq!(hex(&request.encode().unwrap()), format!("010101 27{} 00", hex(&request.body)).replace(' ', ""));
    let answer = Ok(TenantAnswer { version: 7, digest: [9; 32], part });
    assert_eq!(hex(&encode_answer(&answer).unwrap()), format!("01 01 07{nonce} 00 00 01 00").replace(' ', ""));
    assert_eq!(hex(&encode_answer(&Err("no".to_owned())).unwrap()), "0100026e6f");
    let file = Envelope::new(vec![1], vec![2], vec![8; 64], vec![vec![3]]);
    assert_eq!(hex(&file.encode().unwrap()), format!("{}0101010240{}0101030000", hex(b"GLOCALB1"), "08".repeat(64)));
}

#[test]
fn bad_files_have_their_own_errors() {
    assert!(matches!(Envelope::decode(b""), Err(BundleCodecError::Magic)));
    assert!(matches!(Envelope::decode(b"GLOCALX1\0\0\0\0"), Err(BundleCodecError::Magic)));
    let mut file = envelope().encode().unwrap();
    file.push(0);
    assert!(matches!(Envelope::decode(&file), Err(BundleCodecError::Trailing { bytes: 1, .. })));
    let bad = Envelope { signature: vec![8; 63], ..envelope() };
    assert!(matches!(bad.encode(), Err(BundleCodecError::SignatureLength(63))));
    let bad = Envelope { bundle_key_cert: vec![0; CERTIFICATE_BYTES_MAX + 1], ..envelope() };
    assert!(matches!(bad.encode(), Err(BundleCodecError::TooLarge { part: "bundle key certificate", .. })));
    // A forged length: a head of 2^63 bytes.
    let mut hostile = b"GLOCALB1\x00".to_vec();
    hostile.extend([0xfd, 0, 0, 0, 0, 0, 0, 0, 0x80]);
    assert!(matches!(Envelope::decode(&hostile), Err(BundleCodecError::Malformed { .. })));
}

#[test]
fn bad_heads_and_sections_have_their_own_errors() {
    let mut head = encode_head(&full_head()).unwrap();
    head[0] = 2;
    assert!(matches!(decode_head(&head), Err(BundleCodecError::UnknownForm { part: "head", form: 2 })));
    let mut head = encode_head(&full_head()).unwrap();
    head[2] = b' ';
    assert!(matches!(decode_head(&head), Err(BundleCodecError::Name { part: "head", source: NameError::BadLabel })));
    let mut section = encode_section(&full_section()).unwrap();
    section[2] = b'*';
    assert!(matches!(
        decode_section(&section),
        Err(BundleCodecError::Name { part: "section", source: NameError::BadTenant })
    ));
    let section = encode_section(&full_section()).unwrap();
    assert!(matches!(decode_section(&section[..20]), Err(BundleCodecError::Truncated { .. })));
}

#[test]
fn every_truncation_is_refused() {
    let head = encode_head(&full_head()).unwrap();
    let section = encode_section(&full_section()).unwrap();
    let file = envelope().encode().unwrap();
    assert!((0..head.len()).all(|n| decode_head(&head[..n]).is_err()));
    assert!((0..section.len()).all(|n| decode_section(&section[..n]).is_err()));
    assert!((0..file.len()).all(|n| Envelope::decode(&file[..n]).is_err()));
}

#[test]
fn newer_versions_are_refused_by_name() {
    let refusal = |part: &str, found, known| {
        format!("the {part} has format version {found}; this release reads up to version {known}; {UPGRADE_HINT}")
    };
    assert_eq!(Envelope::decode(b"GLOCALB2\0").unwrap_err().to_string(), refusal("bundle file", 2, 1));
    assert_eq!(decode_head(&[4]).unwrap_err().to_string(), refusal("head", 4, 3));
    assert_eq!(decode_section(&[5, 0xff]).unwrap_err().to_string(), refusal("section", 5, 4));
}

fn extended_section() -> Section {
    let unknown = Extension { kind: 300, critical: false, bytes: vec![7] };
    Section { extensions: vec![Extension::own_cas(&[[0x30, 0], [0x31, 0]]), unknown], ..full_section() }
}

#[test]
fn form_4_is_form_1_and_the_extensions() {
    let plain = encode_section(&full_section()).unwrap();
    let extended = encode_section(&extended_section()).unwrap();
    // form, the body of form 1, number of extensions, and for each: type, critical, bytes
    assert_eq!(hex(&extended), format!("04 {} 02 01 01 0430003100 fb2c01 00 0107", hex(&plain[1..])).replace(' ', ""));
    assert_eq!(decode_section(&extended).unwrap(), extended_section());
    assert!((0..extended.len()).all(|n| decode_section(&extended[..n]).is_err()));
    let empty_list = [&[4], &plain[1..], &[0]].concat();
    assert!(matches!(decode_section(&empty_list), Err(BundleCodecError::Malformed { .. })));
    let form_1_with_extensions = [&[1], &extended[1..]].concat();
    assert!(matches!(decode_section(&form_1_with_extensions), Err(BundleCodecError::Trailing { .. })));
}

#[test]
fn an_unknown_critical_extension_is_refused_by_name() {
    let mut section = extended_section();
    section.extensions[1].critical = true;
    let error = decode_section(&encode_section(&section).unwrap()).unwrap_err();
    let expected = format!("the section of 'acme' has the unknown critical extension 300; {UPGRADE_HINT}");
    assert_eq!(error.to_string(), expected);
}

#[test]
fn no_earlier_release_takes_a_rule_for_a_fleet() {
    let old = full_section().rules[0].clone();
    let rule = AgentRule { deny: false, filter: filter("readings.{agent}"), ..old };
    let part = |rule: AgentRule| TenantPart { rules: vec![rule], ..TenantPart::default() };
    let request = |part| TenantRequest { at: UnixTime(1), change: Some(TenantChange { base: [0; 32], part }) };

    for (part, form) in [(part(rule.clone()), 1), (part(rule.for_fleet(true)), 4)] {
        let section = full_section().with_part(part.clone(), 1);
        let bytes = encode_section(&section).unwrap();
        assert_eq!((bytes[0], decode_section(&bytes).unwrap()), (form, section));
        let signed = SignedRequest::new(Vec::new(), &request(part.clone())).unwrap();
        assert_eq!((signed.body[0], signed.request().unwrap()), (form, request(part.clone())));
        let answer = Ok(TenantAnswer { version: 1, digest: [0; 32], part });
        assert_eq!(decode_answer(&encode_answer(&answer).unwrap()).unwrap(), answer);
    }
}

#[test]
fn a_head_without_ids_keeps_the_first_layout() {
    let mut head = full_head();
    head.nodes[0].clients = glocal_core::access::bundle::ClientAddresses::default();
    head.sections = vec![SectionEntry { id: None, ..listed(3) }];
    assert_eq!(decode_head(&encode_head(&head).unwrap()).unwrap(), head);
}

proptest! {
    #[test]
    fn mutations_never_panic(index in any::<prop::sample::Index>(), byte in any::<u8>(), tail in any::<Vec<u8>>()) {
        for mut bytes in [
            encode_head(&full_head()).unwrap(),
            encode_section(&full_section()).unwrap(),
            encode_section(&extended_section()).unwrap(),
            envelope().encode().unwrap(),
        ] {
            let at = index.index(bytes.len());
            bytes[at] = byte;
            let _ = (decode_head(&bytes), decode_section(&bytes), Envelope::decode(&bytes));
            bytes.truncate(at);
            bytes.extend(&tail);
            let _ = (decode_head(&bytes), decode_section(&bytes), Envelope::decode(&bytes));
        }
    }
}
