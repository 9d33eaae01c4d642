//! Publishes queued advisories (event messages) and messages that streams republish, within each tenant's share of the
//! processor. A queue has a task only while it has messages.

use std::future::poll_fn;

use glocal_engine::session::advisory::{AdvisoryPublisher, Next};
use glocal_engine::session::client::Effects;

use crate::context::Context;
use crate::turns;

/// Starts a task for each queue that gets a message, until the node ends.
pub(crate) async fn run(context: Context) {
    let woken = || poll_fn(|cx| context.advisor.poll_woken(cx));
    while let Some(publishers) = context.stop.run_until_cancelled(woken()).await {
        for publisher in publishers {
            let task = context.turns.run(publish_queue(context.clone(), publisher));
            context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(task));
        }
    }
}

/// Gives a publisher turns until its queue is empty.
async fn publish_queue(context: Context, mut publisher: AdvisoryPublisher) {
    turns::pay_as(publisher.tenant());
    // The first turn was scheduled before the tenant was known. End it, so that the work waits for the tenant's turn.
    turns::pause().await;
    let mut effects = Effects::default();
    loop {
        let now = context.clock.now();
        let next = context.advisor.turn(&mut publisher, now, &mut effects);
        effects.flush(&context.shared, now);
        // The broker's own messages are not logged.
        effects.allowances.clear();
        context.control.apply_for(publisher.tenant().key(), std::mem::take(&mut effects.commands)).await;
        match next {
            Next::Turn => turns::pause().await,
            Next::Wait(until) => {
                let session = publisher.handle();
                let retried = poll_fn(|cx| session.inbox().poll_until(cx, |_| session.take_retry()));
                // Both a retry signal and the timeout lead to the next attempt.
                let _ = tokio::time::timeout_at(context.clock.instant(until), retried).await;
            }
            Next::Rest => return context.advisor.park(publisher),
        }
    }
}
