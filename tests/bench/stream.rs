//! Stream at a fixed rate (open loop): publishers follow the clock and not the broker. Every message is identified by
//! its publisher and number.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_load::cpu::Cpu;
use glocal_load::head::{HEAD_BYTES, Head};
use glocal_load::mesh::stream::Received;
use glocal_load::mesh::{Link, await_first_message};
use glocal_load::pace::Clock;

use crate::goals::Goals;
use crate::options::{Options, Stream};

/// Maximum time for the last message after the last publish.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two looks at the clock.
const TICK: Duration = Duration::from_millis(1);

pub(crate) async fn run(options: &Options, stream: &Stream, goals: &mut Goals) -> anyhow::Result<()> {
    anyhow::ensure!(stream.size >= HEAD_BYTES, "a payload has at least {HEAD_BYTES} bytes");
    let each = u32::try_from(stream.messages / u64::from(stream.publishers))?;
    let total = u64::from(each) * u64::from(stream.publishers);
    let subscriber = Link::Native(stream.subscriber.connect(options).await.context("the subscriber")?);
    let mut feed = subscriber.subscribe("bench.stream.*").await?;
    let mut links = Vec::new();
    for _ in 0..stream.publishers {
        let link = Link::Native(stream.publisher.connect(options).await.context("a publisher")?);
        await_first_message(&link, &mut feed, "bench.stream.hello", 4).await?;
        links.push(link);
    }
    let cpu = Cpu::read(&options.brokers);
    let start = Instant::now();
    let period = Duration::from_secs(1) * stream.publishers / u32::try_from(stream.rate).context("--rate")?;
    let publishing = links.into_iter().zip(0..).map(|(link, number)| {
        let size = stream.size;
        tokio::spawn(async move { publish(&link, number, each, period, size, start).await })
    });
    let publishing: Vec<_> = publishing.collect();
    let mut received = Received::default();
    let done = AtomicU64::new(0);
    let give_up = period * each + TIMEOUT;
    let in_time = tokio::time::timeout(give_up, received.listen(&mut feed, Some(total), &done)).await;
    in_time.unwrap_or(Ok(()))?;
    let took = start.elapsed().as_secs_f64();
    let used = cpu.per_million(total);
    let mut published_in: f64 = 0.0;
    for task in publishing {
        published_in = published_in.max(task.await??.as_secs_f64());
    }
    // Repeated messages come after the first copy, so wait for all that are still in flight.
    subscriber.flush(TIMEOUT).await?;
    let clock = Clock::start();
    while let Some(message) = feed.try_next() {
        received.flows.add(message.payload(), clock.now_ns());
    }
    let flows = &received.flows;
    let arrived = flows.sum(|count| count.arrived);
    let lost = total.saturating_sub(arrived);
    let doubled = flows.sum(|count| count.duplicates);
    let misordered = flows.sum(|count| count.misordered);
    println!(
        "stream, {total} messages of {} B from {} publishers at {}/s: published in {published_in:.2} s, arrived in {took:.2} s",
        stream.size, stream.publishers, stream.rate
    );
    println!(
        "  arrived {arrived}, lost {lost}, doubled {doubled}, out of order {misordered}, strange {}",
        flows.unnumbered
    );
    println!("  from the moment each was due: {}", flows.latency.line());
    for (name, seconds) in used {
        println!("  CPU of {name:<20} {seconds:.2} s a million messages");
    }
    let rate = (total as f64 / published_in).round() as i64;
    goals.at_least("stream.published_per_s", rate, (stream.rate as f64 * 0.97) as i64);
    goals.at_most("stream.lost", lost as i64, 0);
    goals.at_most("stream.doubled", (doubled + flows.unnumbered) as i64, 0);
    goals.at_most("stream.misordered", misordered as i64, 0);
    goals.at_most("stream.dropped_by_client", subscriber.counts().dropped as i64, 0);
    Ok(())
}

/// Publishes message `n` when it is due, at `n * period`. Returns the time of the last publish.
async fn publish(
    link: &Link,
    flow: u16,
    count: u32,
    period: Duration,
    size: usize,
    start: Instant,
) -> anyhow::Result<Duration> {
    let subject = format!("bench.stream.{flow}");
    let clock = Clock::start();
    let mut payload = vec![0; size];
    let mut tick = tokio::time::interval(TICK);
    let mut number = 0;
    while number < count {
        tick.tick().await;
        while number < count && start.elapsed() >= period * number {
            Head { flow, number, due: clock.at_ns(start + period * number) }.write(&mut payload);
            link.publish(&subject, &payload).await?;
            number += 1;
        }
    }
    Ok(start.elapsed())
}
