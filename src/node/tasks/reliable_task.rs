//! Task that retransmits unacknowledged messages.

use std::time::Duration;

use glocal_core::limits::RELIABLE_TICK_MS;
use glocal_engine::deliver::batch::Batch;
use glocal_engine::deliver::reliable;
use glocal_engine::driver::Command;
use tokio::time::MissedTickBehavior;

use crate::context::Context;

/// Runs until the node ends.
pub(crate) async fn run(context: Context) {
    let mut batch = Batch::default();
    let mut ticks = tokio::time::interval(Duration::from_millis(RELIABLE_TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_behind = false;
    loop {
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::task::yield_now(), if is_behind => {}
            _ = ticks.tick() => {}
        }
        let now = context.clock.now();
        is_behind = reliable::tick(&context.shared, now, &mut batch);
        reliable::flush(&mut batch, &context.shared, now);
        while batch.is_behind() {
            tokio::task::yield_now().await;
            reliable::flush(&mut batch, &context.shared, context.clock.now());
        }
        let commands: Vec<_> = Command::end_finished(&mut batch).collect();
        if !commands.is_empty() {
            context.control.apply(commands).await;
        }
    }
}
