//! Limits of edges that share a line, or whose queues are full.

/// Overhead of each bridge packet that counts against a stated rate, in bytes: headers of IP, UDP, QUIC and the link,
/// and QUIC's tag and frame.
pub const PACKET_OVERHEAD_BYTES: usize = 76;
/// Limit of a lane's unused and requested credit on a line, in bytes: the greatest send window of a bridge, rounded up.
pub const LINE_REQUEST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of lanes in one frame with requests or grants.
pub const LINE_CREDITS_MAX: usize = 256;
/// Size of a full edge's queued and unfinished frames up to which it accepts a further large frame, in bytes. The peer
/// closes a bridge whose unfinished frames and handles exceed its memory.
pub const EDGE_UNFINISHED_BYTES_MAX: usize = 80 * 1024 * 1024;
