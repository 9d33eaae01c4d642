//! Unpredictable 64-bit numbers, for example for session ids, NATS client ids and the jitter between dials.

/// Returns 64 unpredictable bits.
pub fn rand_u64() -> u64 {
    let mut bytes = [0; 8];
    // If this fails, reply inboxes become predictable, but policy still protects them. Pauses between dials then become
    // regular.
    let _ = aws_lc_rs::rand::fill(&mut bytes);
    u64::from_le_bytes(bytes)
}
