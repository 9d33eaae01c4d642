//! Transport below the QUIC connection between two brokers: UDP, or a TCP tunnel.

use std::sync::Arc;

use glocal_core::name::HostPort;
use glocal_net::tunnel::Tunnel;

use super::ended::{Cause, Ended, of_stream};
use crate::context::edges::status::Transport;

/// Transport of one QUIC connection: UDP or a tunnel. A tunnel closes when its last `Carrier` is dropped.
#[derive(Clone, Debug)]
pub(super) struct Carrier {
    pub(super) transport: Transport,
    pub(super) tunnel: Option<Arc<Tunnel>>,
    /// Address of the tunnel, if this side dialled it.
    pub(super) address: Option<HostPort>,
}

impl Carrier {
    pub(super) const UDP: Self = Self { transport: Transport::Udp, tunnel: None, address: None };

    /// Returns `ended`, or the error of the tunnel's TCP stream if losing that stream is what closed the connection.
    pub(super) fn explain(&self, ended: Ended) -> Ended {
        match self.tunnel.as_ref().and_then(|tunnel| tunnel.close_reason()) {
            Some(error) if ended.cause == Cause::ClosedHere => Ended { edge: ended.edge, ..of_stream(error) },
            _ => ended,
        }
    }

    /// Returns true if the connection was lost because its tunnel broke. A peer that shuts down closes the QUIC
    /// connection before the tunnel, so it does not count.
    pub(super) fn has_broken(&self, ended: &Ended) -> bool {
        ended.cause == Cause::ClosedHere && self.tunnel.as_ref().is_some_and(|tunnel| tunnel.close_reason().is_some())
    }
}
