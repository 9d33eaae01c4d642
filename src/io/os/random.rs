//! Unpredictable 64-bit numbers, for example for session ids, NATS client ids and the jitter between dials.

/// Returns 64 unpredictable bits.
pub fn rand_u64() -> u64 {
    let mut bytes = [0; 8];
    // Ignore a failure. Reply inboxes would become predictable, but the policy still protects them, and the pauses
    // between dials would merely lose their jitter.
    let _ = aws_lc_rs::rand::fill(&mut bytes);
    u64::from_le_bytes(bytes)
}
