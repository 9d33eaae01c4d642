//! The cipher suites of ring, for processors on which its AES-GCM is faster than that of aws-lc.
//!
//! aws-lc uses the vector instructions for AES (VAES) only together with AVX-512, and ring uses them with AVX2. So on a
//! processor that has VAES but lacks AVX-512, such as AMD's Zen 3, ring encrypts a packet in 60 % of the time. With
//! AVX-512, aws-lc is the faster one.

use std::arch::is_x86_feature_detected;

use rustls::crypto::{CryptoProvider, ring};

/// Returns true if ring encrypts faster than aws-lc on this processor.
pub(super) fn are_faster() -> bool {
    let has_vector_aes = is_x86_feature_detected!("vaes") && is_x86_feature_detected!("vpclmulqdq");
    has_vector_aes && !is_x86_feature_detected!("avx512f")
}

/// Replaces each cipher suite of TLS 1.3 by ring's. The order of the suites, the key exchange and the signatures stay.
pub(super) fn replace_in(mut provider: CryptoProvider) -> CryptoProvider {
    for suite in provider.cipher_suites.iter_mut().filter(|suite| suite.tls13().is_some()) {
        if let Some(replacement) = ring::ALL_CIPHER_SUITES.iter().find(|other| other.suite() == suite.suite()) {
            *suite = *replacement;
        }
    }
    provider
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs;
    use rustls::quic::{Keys, Version};
    use rustls::{Side, SupportedCipherSuite};

    use super::*;

    fn quic_keys(suite: SupportedCipherSuite, side: Side) -> Keys {
        suite.tls13().unwrap().quic_suite().unwrap().keys(b"connection id", side, Version::V1)
    }

    #[test]
    fn only_the_implementation_of_the_suites_of_tls_13_changes() {
        let (before, after) = (aws_lc_rs::default_provider(), replace_in(aws_lc_rs::default_provider()));
        let groups = |provider: &CryptoProvider| Vec::from_iter(provider.kx_groups.iter().map(|group| group.name()));
        assert_eq!(groups(&before), groups(&after));
        // Suites are equal if they have the same name.
        assert_eq!(before.cipher_suites, after.cipher_suites);
        for (old, new) in before.cipher_suites.iter().zip(&after.cipher_suites) {
            if let (Some(old), Some(new)) = (old.tls13(), new.tls13()) {
                assert!(!std::ptr::eq(old, new), "{old:?} is still that of aws-lc");
            }
        }
    }

    #[test]
    fn aws_lc_opens_the_packets_that_ring_seals() {
        let (theirs, ours) = (aws_lc_rs::default_provider(), replace_in(aws_lc_rs::default_provider()));
        let pairs = ours.cipher_suites.into_iter().zip(theirs.cipher_suites);
        for (sealing, opening) in pairs.filter(|(suite, _)| suite.tls13().is_some()) {
            let mut packet = vec![7; 1400];
            let tag =
                quic_keys(sealing, Side::Client).local.packet.encrypt_in_place(9, b"header", &mut packet).unwrap();
            packet.extend_from_slice(tag.as_ref());
            let opened = quic_keys(opening, Side::Server).remote.packet.decrypt_in_place(9, b"header", &mut packet);
            assert_eq!(opened.unwrap(), [7; 1400], "{sealing:?}");
        }
    }
}
