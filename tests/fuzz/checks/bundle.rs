//! Invariants of the decoders of bundles for arbitrary input. Signatures and digests are not verified: the fuzzer
//! cannot forge them.

use glocal_core::access::bundle::{Bundle, Head, Section};
use glocal_wire::bundle::{
    Envelope, SignedRequest, decode_answer, decode_head, decode_section, encode_answer, encode_head, encode_section,
};

/// Checks one input as a file, a head, a section, a request and an answer. Returns the number of assembled bundles.
pub(crate) fn check(data: &[u8]) -> usize {
    check_head(data);
    check_section(data);
    check_request(data);
    if let Ok(answer) = decode_answer(data) {
        assert_eq!(decode_answer(&encode_answer(&answer).unwrap()).unwrap(), answer);
    }
    usize::from(check_file(data).is_some())
}

fn check_file(data: &[u8]) -> Option<Bundle> {
    let file = Envelope::decode(data).ok()?;
    assert_eq!(Envelope::decode(&file.encode().unwrap()).unwrap(), file);
    let head = check_head(&file.head)?;
    let digests = head.sections.iter().map(|entry| entry.digest);
    let sections = digests.zip(file.sections.iter().filter_map(|bytes| check_section(bytes))).collect();
    let bundle = Bundle::assemble(head, sections).ok()?;
    for section in bundle.sections() {
        assert_eq!(bundle.section(section.tenant.as_str()), Some(&**section));
        for edge in &bundle.head().edges {
            assert_eq!(bundle.edge_allows(&edge.name, section.tenant.as_str()), section.edges.contains(&edge.name));
        }
    }
    Some(bundle)
}

/// The re-signer encodes each head and section that it has decoded, and must not change them.
fn check_head(data: &[u8]) -> Option<Head> {
    let head = decode_head(data).ok()?;
    assert_eq!(decode_head(&encode_head(&head).unwrap()).unwrap(), head);
    Some(head)
}

fn check_section(data: &[u8]) -> Option<Section> {
    let section = decode_section(data).ok()?;
    assert_eq!(decode_section(&encode_section(&section).unwrap()).unwrap(), section);
    // The contents of extensions are decoded only when they are needed.
    drop((section.own_cas(), section.excluded_brokers()));
    if let Some(sealing) = section.sealing() {
        let mut copy = section.clone();
        copy.set_sealing(&sealing);
        assert_eq!(copy.sealing(), Some(sealing));
    }
    Some(section)
}

fn check_request(data: &[u8]) {
    if let Ok(signed) = SignedRequest::decode(data) {
        assert_eq!(SignedRequest::decode(&signed.encode().unwrap()).unwrap(), signed);
    }
    let unsigned = SignedRequest { chain: Vec::new(), body: data.to_vec(), signature: Vec::new() };
    if let Ok(request) = unsigned.request() {
        assert_eq!(SignedRequest::new(Vec::new(), &request).unwrap().request().unwrap(), request);
    }
}
