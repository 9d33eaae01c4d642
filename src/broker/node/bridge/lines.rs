//! Runs the tasks of this broker's *line*, a link that several edges share. One task for each direction grants credit,
//! and a third searches for the line's rate.

use std::future::poll_fn;
use std::time::Duration;

use glocal_core::queue::sched::{Direction, FINDER_TICK_MS};
use glocal_engine::shared::lines::{LineSearch, grant};
use glocal_os::fine_timer::FineTimer;

use crate::context::Context;

/// Starts the tasks. They sleep while the plan states no line, and at most one edge is congested.
pub(crate) fn start_lines(context: &Context) {
    let searching = context.stop.clone().run_until_cancelled_owned(search(context.clone()));
    context.tasks.spawn_on(searching, &context.bridges.threads);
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

async fn search(context: Context) {
    let mut search = LineSearch::default();
    let mut is_found = [false; 2];
    loop {
        poll_fn(|cx| context.shared.lines.poll_congestion(cx)).await;
        loop {
            let is_searching = search.tick(&context.shared, context.clock.now());
            log_changes(&context, &mut is_found);
            if !is_searching {
                break;
            }
            tokio::time::sleep(Duration::from_millis(FINDER_TICK_MS)).await;
        }
    }
}

/// Logs each direction whose line was found, or has ended, since the last call.
fn log_changes(context: &Context, is_found: &mut [bool; 2]) {
    for direction in Direction::ALL {
        let found = context.shared.lines.found_rate(direction);
        if std::mem::replace(direction.of_mut(is_found), found.is_some()) == found.is_some() {
            continue;
        }
        let direction = direction.as_str();
        if let Some(rate) = found {
            tracing::info!(direction, bits_per_s = 8 * rate, "a shared line is found");
        } else {
            tracing::info!(direction, "the found line has ended");
        }
    }
}
