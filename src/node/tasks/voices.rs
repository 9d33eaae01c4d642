//! Publishes advisories and republished messages in the turns of their tenants. A queue has a task only while it has messages.

use std::future::poll_fn;

use glocal_engine::session::advisory::{Next, Voice};
use glocal_engine::session::client::Effects;

use crate::context::{Context, turns};

/// Starts a task for each queue that gets a message, until the node ends.
pub(crate) async fn run(context: Context) {
    let woken = || poll_fn(|cx| context.advisor.poll_woken(cx));
    while let Some(voices) = context.stop.run_until_cancelled(woken()).await {
        for voice in voices {
            let task = context.turns.run(speak(context.clone(), voice));
            context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(task));
        }
    }
}

/// Gives a voice turns until its queue is empty.
async fn speak(context: Context, mut voice: Voice) {
    turns::pay_as(voice.tenant());
    // The first turn was given to an unknown client.
    turns::pause().await;
    let mut effects = Effects::default();
    loop {
        let now = context.clock.now();
        let next = context.advisor.turn(&mut voice, now, &mut effects);
        effects.flush(&context.shared, now);
        // The broker's own messages are not logged.
        effects.allowances.clear();
        context.control.apply_for(voice.tenant().key(), std::mem::take(&mut effects.commands)).await;
        match next {
            Next::Turn => turns::pause().await,
            Next::Wait(until) => {
                let session = voice.handle();
                let retried = poll_fn(|cx| session.inbox().poll_until(cx, |_| session.take_retry()));
                // Both results lead to the next attempt.
                let _ = tokio::time::timeout_at(context.clock.instant(until), retried).await;
            }
            Next::Rest => return context.advisor.rest(voice),
        }
    }
}
