//! Performs the I/O that a client's operations have asked for: it passes on messages, log lines, advisories, replies
//! and routing commands. All client protocols share this code.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::identity::Principal;
use glocal_core::time::Time;
use glocal_engine::session::client::Effects;
use glocal_engine::session::native::take_replies;

use crate::context::Context;

/// The client that caused the effects.
pub(crate) struct Caller<'s> {
    pub(crate) principal: &'s Arc<Principal>,
    /// The number of its session.
    pub(crate) session: u64,
    pub(crate) remote: SocketAddr,
}

/// Carries out `effects` and leaves them empty. The order is: messages, log lines and advisories, replies, commands.
/// The replies go to `reply`. Returns when the commands have taken effect.
pub(crate) async fn carry_out(
    context: &Context,
    source: &Caller<'_>,
    effects: &mut Effects,
    now: Time,
    reply: impl FnOnce(Bytes) + Send,
) {
    let Caller { principal, session, remote } = source;
    effects.flush(&context.shared, now);
    for line in effects.denials.drain(..) {
        tracing::warn!(session, %remote, "{line}");
    }
    for event in effects.events.drain(..) {
        context.advisor.report(principal, *session, &event, now);
    }
    if !effects.allowances.is_empty() {
        let tenant = context.shared.tenant(principal.tenant().as_str());
        for line in effects.allowances.drain(..) {
            if tenant.as_ref().is_some_and(|tenant| tenant.lines().allowances.allow(now)) {
                tracing::info!(session, %remote, "{line}");
            }
        }
    }
    if let Some(replies) = take_replies(effects) {
        reply(replies);
    }
    if !effects.commands.is_empty() {
        context.control_for(principal, std::mem::take(&mut effects.commands)).await;
    }
}
