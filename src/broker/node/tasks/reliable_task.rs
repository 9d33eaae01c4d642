//! Task that retransmits unacknowledged messages. It sleeps while there are none.

use std::future::poll_fn;
use std::time::Duration;

use glocal_core::limits::RELIABLE_TICK_MS;
use glocal_engine::deliver::batch::Batch;
use glocal_engine::deliver::reliable;
use glocal_engine::driver::Command;

use crate::context::Context;

/// Retransmits at each tick until the node stops. While it is behind, it only yields between rounds.
pub(crate) async fn run(context: Context) {
    let mut batch = Batch::default();
    let mut is_behind = false;
    loop {
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::task::yield_now(), if is_behind => {}
            () = next_tick(&context) => {}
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

/// Waits until there are unacknowledged messages, and then for one tick.
async fn next_tick(context: &Context) {
    poll_fn(|cx| reliable::poll_work(&context.shared, cx)).await;
    tokio::time::sleep(Duration::from_millis(RELIABLE_TICK_MS)).await;
}
