//! Runs the tasks that grant credit on this broker's *line*, a link of a stated rate that several edges share. There is
//! one task for each direction.

use std::future::poll_fn;

use glocal_core::queue::sched::Direction;
use glocal_engine::shared::lines::grant;
use glocal_os::fine_timer::FineTimer;

use crate::context::Context;

/// Starts both tasks. They sleep while the plan states no line.
pub(crate) fn start_lines(context: &Context) {
    for direction in Direction::ALL {
        let context = context.clone();
        let tasks = context.tasks.clone();
        let threads = context.bridges.threads.clone();
        tasks.spawn_on(
            async move { context.stop.run_until_cancelled(issue_grants(&context, direction)).await },
            &threads,
        );
    }
}

async fn issue_grants(context: &Context, direction: Direction) {
    // The timer needs a file descriptor, so it is created on first use. A broker without a line never needs it.
    let mut timer = None;
    loop {
        poll_fn(|cx| context.shared.lines.poll_requests(direction, cx)).await;
        let now = context.clock.now();
        match grant(&context.shared, direction, now) {
            Some(next) if next > now => {
                timer.get_or_insert_with(|| FineTimer::new(context.clock)).sleep_until(next).await;
            }
            _ => tokio::task::yield_now().await,
        }
    }
}
