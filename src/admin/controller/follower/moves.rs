//! Follows the controller to a new address. The broker renews its certificate at the new address, which proves that the
//! address is reachable. Until then, its calls and its edges to the controller keep the previous address, so a mistyped
//! address disconnects no broker.

use glocal_core::backoff::Backoff;
use glocal_core::name::HostPort;
use glocal_enroll::EnrollError;
use glocal_enroll::api::NodeFiles;
use glocal_node::context::Context;
use tokio::sync::watch;

use super::{POLL_INTERVAL, credentials, rest};

/// The controller's new address, while the broker's certificate names another one.
pub(super) type Move = watch::Sender<Option<HostPort>>;

/// Records the new address that a response announces. Until that address is verified, the edges to the controller must
/// not use it, so their addresses in `files` are replaced by the current ones.
pub(super) fn record_announcement(context: &Context, pending: &Move, files: &mut NodeFiles) {
    let moved_to = files.moved_to.as_deref().and_then(|address| HostPort::parse(address).ok());
    let config = context.config();
    // A broker that has missed a move calls the configured `hub_address`. The current address of its edges no longer
    // works, so it is not kept.
    if moved_to.is_some() && config.hub_address.is_none() {
        let trust = context.trust();
        let controller = trust.bundle().head().resigner.as_ref();
        for edge in config.edges.iter().filter(|edge| Some(&edge.peer) == controller) {
            let keep = |present: Option<&HostPort>, new: Option<&mut String>| {
                if let Some((present, new)) = present.zip(new) {
                    *new = present.to_string();
                }
            };
            keep(config.fetched_addresses.get(&edge.name), files.addresses.get_mut(edge.name.as_str()));
            keep(config.fetched_tunnels.get(&edge.name), files.tunnels.get_mut(edge.name.as_str()));
        }
    }
    pending.send_if_modified(|known| std::mem::replace(known, moved_to.clone()) != moved_to);
}

/// Renews the certificate at each announced address, until the controller stops announcing that address.
pub(super) async fn keep_following(context: &Context, pending: &Move) {
    let mut moves = pending.subscribe();
    let mut pause = POLL_INTERVAL;
    loop {
        let address = moves.borrow_and_update().clone();
        let is_pending = address.is_some();
        // A regular renewal at the old address may overtake this one, so only the certificate in force shows success.
        let named = super::own_chain(context).and_then(|chain| chain.controller());
        let failure = match address.filter(|address| Some(address) != named.as_ref()) {
            Some(address) => follow(context, address).await.err(),
            None => None,
        };
        let warning = failure.map(|error| format!("this broker keeps the controller's earlier address: {error}"));
        context.controller.enrolment.set_warning("move", warning);
        pause = tokio::select! {
            _ = moves.changed() => POLL_INTERVAL,
            () = tokio::time::sleep(pause), if is_pending => Backoff { first: POLL_INTERVAL, longest: rest::retry_max(context) }.after(pause),
        };
    }
}

async fn follow(context: &Context, address: HostPort) -> Result<(), EnrollError> {
    let controller = credentials::resigner_at(context, address)?;
    credentials::renew_at(context, &controller).await?;
    tracing::info!(address = %controller.address(), "this broker has followed its controller to a new address");
    Ok(())
}

/// Returns a warning if `hub_address` is no longer needed. The setting would prevent the broker from following the next
/// move.
pub(super) fn setting_warning(context: &Context, named: Option<HostPort>) -> Option<String> {
    let address = context.config().hub_address.clone()?;
    if Some(&address) != named.as_ref() {
        return None;
    }
    Some(format!("this broker's certificate names {address} now, so remove hub_address from its configuration"))
}
