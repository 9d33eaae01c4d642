//! Generates and measures *floods*: tenants that publish as fast as the brokers accept messages, each to its own
//! subscriber.
//!
//! In `live` and `tele` a publisher waits only for its own connection. In `ctrl` and `bulk` it also waits for
//! acknowledgements, with at most [`BENCH_WINDOW_BYTES`] in flight. Messages that a full buffer of the subscriber drops
//! are counted separately.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_core::limits::CLIENT_IN_FLIGHT_DEFAULT;
use glocal_core::name::Class;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::{
    ConnectionPurpose, Counts, Endpoint, Feed, Link, await_first_message, check_payload_size, check_same_tenant,
};
use crate::limits::BENCH_WINDOW_BYTES;
use crate::spread::per_second;

/// Minimum window of unacknowledged publishes, even for large messages.
const WINDOW_MIN: usize = 8;
/// Time until a publisher with a lost connection tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Maximum number of arrivals that are added to the shared counter in one update.
const ARRIVALS_BATCH_MAX: u64 = 1024;
/// Lower limit for a duration that is used as a divisor, in seconds.
const SECONDS_MIN: f64 = 1e-6;
/// Messages of every tenant's flood.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Bytes of a payload.
    pub size: usize,
    /// The class.
    pub class: Class,
    /// Connections that publish.
    pub publishers: usize,
}

/// Flood of one tenant. It is connected but does not publish yet.
#[derive(Debug)]
pub struct Flood {
    name: String,
    subject: String,
    shape: Shape,
    publishers: Vec<Link>,
    subscriber: Link,
    arrivals: Arc<Arrivals>,
    failed: Arc<AtomicU64>,
    is_running: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

/// Arrivals of one flood.
#[derive(Debug)]
struct Arrivals {
    began: Instant,
    messages: AtomicU64,
    /// Arrival of the last message, in nanoseconds since `began`.
    last: AtomicU64,
}

impl Arrivals {
    fn add(&self, messages: u64) {
        let nanos = u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.last.store(nanos, Ordering::Relaxed);
        self.messages.fetch_add(messages, Ordering::Release);
    }

    /// Returns the number of messages and the arrival of the last one.
    fn read(&self) -> (u64, Instant) {
        let messages = self.messages.load(Ordering::Acquire);
        (messages, self.began + Duration::from_nanos(self.last.load(Ordering::Relaxed)))
    }
}

/// Totals of one flood up to a moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    at: Instant,
    delivered: u64,
    /// Arrival of the last message, or the start if there was none.
    arrived: Instant,
    failed: u64,
    /// Counters of all connections.
    counts: Counts,
}

impl Flood {
    /// Connects both ends and waits until a message crosses from one to the other.
    pub async fn connect(from: &Endpoint, to: &Endpoint, subject: String, shape: Shape) -> anyhow::Result<Self> {
        let window = (BENCH_WINDOW_BYTES / shape.size.max(1)).clamp(WINDOW_MIN, CLIENT_IN_FLIGHT_DEFAULT);
        let purpose = ConnectionPurpose { class: shape.class, reconnect: true, window };
        let subscriber = to.connect(purpose).await.with_context(|| format!("the flood's subscriber, {}", to.name))?;
        let mut publishers = Vec::new();
        for _ in 0..shape.publishers {
            publishers.push(from.connect(purpose).await.with_context(|| format!("the flood, {}", from.name))?);
        }
        for link in &publishers {
            check_same_tenant(link, &subscriber)?;
            check_payload_size(link, shape.size, "--flood-size")?;
        }
        let mut feed = subscriber.subscribe(&subject).await.with_context(|| format!("{}: {subject}", to.name))?;
        let began = Instant::now();
        let messages = AtomicU64::new(0);
        let last = AtomicU64::new(0);
        let arrivals = Arc::new(Arrivals { began, messages, last });
        for link in &publishers {
            await_first_message(link, &mut feed, &subject, shape.size)
                .await
                .with_context(|| format!("the flood, {}", from.name))?;
        }
        let tasks = vec![tokio::spawn(count_arrivals(feed, Arc::clone(&arrivals)))];
        let failed = Arc::default();
        let is_running = Arc::new(AtomicBool::new(true));
        Ok(Self {
            name: from.name.clone(),
            subject,
            shape,
            publishers,
            subscriber,
            arrivals,
            failed,
            is_running,
            tasks,
        })
    }

    /// Returns the tenant, if the protocol reports it.
    pub fn tenant(&self) -> Option<String> {
        self.subscriber.tenant()
    }

    /// Begins to flood.
    pub fn begin(&mut self) {
        for link in &self.publishers {
            let link = link.clone();
            let subject = self.subject.clone();
            let size = self.shape.size;
            let going = Arc::clone(&self.is_running);
            let failed = Arc::clone(&self.failed);
            self.tasks.push(tokio::spawn(async move {
                let payload = vec![super::FILLER; size];
                while going.load(Ordering::Relaxed) {
                    if link.publish(&subject, &payload).await.is_err() {
                        failed.fetch_add(1, Ordering::Relaxed);
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
            }));
        }
    }

    /// Returns the totals so far.
    pub fn read(&self) -> Reading {
        let counts = self.publishers.iter().map(Link::counts).fold(self.subscriber.counts(), Counts::plus);
        let (delivered, arrived) = self.arrivals.read();
        Reading { at: Instant::now(), delivered, arrived, failed: self.failed.load(Ordering::Relaxed), counts }
    }

    /// Returns the figures between two readings.
    pub fn between(&self, before: &Reading, after: &Reading) -> FloodFigures {
        FloodFigures {
            name: self.name.clone(),
            tenant: self.tenant(),
            from: self.publishers.first().map(Link::node).unwrap_or_default(),
            to: self.subscriber.node(),
            size: self.shape.size,
            seconds: after.at.saturating_duration_since(before.at).as_secs_f64(),
            delivered_seconds: arrival_time(before, after).as_secs_f64(),
            delivered: after.delivered.saturating_sub(before.delivered),
            failed: after.failed.saturating_sub(before.failed),
            counts: after.counts.minus(before.counts),
        }
    }

    /// Stops publishing and listening, and discards buffered messages.
    pub fn end(&mut self) {
        self.is_running.store(false, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            task.abort();
        }
    }
}

/// Figures of one flood.
#[derive(Clone, Debug, Default)]
pub struct FloodFigures {
    name: String,
    tenant: Option<String>,
    from: String,
    to: String,
    size: usize,
    seconds: f64,
    /// Seconds in which the delivered messages arrived.
    delivered_seconds: f64,
    delivered: u64,
    failed: u64,
    counts: Counts,
}

impl FloodFigures {
    fn delivered_per_s(&self) -> f64 {
        self.delivered as f64 / self.delivered_seconds.max(SECONDS_MIN)
    }

    /// Returns the payload bytes per second that publishers passed to their connections.
    pub fn published_bytes_per_s(&self) -> f64 {
        self.counts.published as f64 * self.size as f64 / self.seconds.max(SECONDS_MIN)
    }

    /// Returns the payload bytes per second that arrived.
    pub fn delivered_bytes_per_s(&self) -> f64 {
        self.delivered_per_s() * self.size as f64
    }

    /// Returns the figures as a line of text.
    pub fn line(&self) -> String {
        let mut text = format!(
            "{}, {} → {}: published {}, delivered {}",
            self.tenant.as_deref().unwrap_or(&self.name),
            self.from,
            self.to,
            per_second(self.published_bytes_per_s(), "B"),
            per_second(self.delivered_bytes_per_s(), "B"),
        );
        for (count, what) in [
            (self.counts.refused, "refused"),
            (self.failed, "not taken"),
            (self.counts.dropped, "dropped by this tool"),
            (self.counts.unacknowledged, "without an acknowledgement"),
            (self.counts.reconnects, "reconnects"),
        ] {
            if count > 0 {
                text.push_str(&format!(", {count} {what}"));
            }
        }
        text
    }

    /// Returns the figures as a JSON object.
    pub fn json(&self) -> Value {
        json!({
            "name": self.name, "tenant": self.tenant, "from": self.from, "to": self.to, "seconds": self.seconds,
            "published": self.counts.published, "delivered": self.delivered,
            "published_per_s": self.counts.published as f64 / self.seconds.max(SECONDS_MIN),
            "delivered_per_s": self.delivered_per_s(),
            "published_bytes_per_s": self.published_bytes_per_s(),
            "delivered_bytes_per_s": self.delivered_bytes_per_s(),
            "refused": self.counts.refused, "failed": self.failed, "dropped_by_client": self.counts.dropped,
            "unacknowledged": self.counts.unacknowledged, "reconnects": self.counts.reconnects,
        })
    }

    /// Returns the floods together as a JSON object.
    pub fn json_of_all(floods: &[Self], shape: &Shape) -> Value {
        let sum = |of: fn(&Self) -> u64| floods.iter().map(of).sum::<u64>();
        json!({
            "tenants": floods.len(), "size_bytes": shape.size, "class": shape.class.as_str(),
            "published_bytes_per_s": floods.iter().map(Self::published_bytes_per_s).sum::<f64>(),
            "delivered_bytes_per_s": floods.iter().map(Self::delivered_bytes_per_s).sum::<f64>(),
            "published": sum(|f| f.counts.published), "delivered": sum(|f| f.delivered),
            "refused": sum(|f| f.counts.refused), "failed": sum(|f| f.failed), "dropped_by_client": sum(|f| f.counts.dropped),
            "unacknowledged": sum(|f| f.counts.unacknowledged), "reconnects": sum(|f| f.counts.reconnects),
            "each": floods.iter().map(Self::json).collect::<Vec<_>>(),
        })
    }
}

/// Returns the time in which the messages between two readings arrived: from the last arrival before the first reading
/// to the last arrival before the second one. This excludes partly received messages, which matters when few large ones
/// arrive. If nothing has arrived for longer than two messages take, the time runs until the second reading, so that a
/// stall lowers the rate.
fn arrival_time(before: &Reading, after: &Reading) -> Duration {
    let whole = after.at.saturating_duration_since(before.at);
    let Ok(messages @ 1..) = u32::try_from(after.delivered.saturating_sub(before.delivered)) else { return whole };
    let from = before.arrived;
    let to = after.arrived;
    let per_message = to.saturating_duration_since(from) / messages;
    let idle = after.at.saturating_duration_since(to);
    // The last arrival may be long ago, before the flood began.
    let from = if before.at.saturating_duration_since(from) > 2 * per_message { before.at } else { from };
    let to = if idle > 2 * per_message { after.at } else { to };
    to.saturating_duration_since(from)
}

async fn count_arrivals(mut feed: Feed, arrivals: Arc<Arrivals>) {
    while feed.next().await.is_some() {
        let mut arrived = 1;
        while arrived < ARRIVALS_BATCH_MAX && feed.try_next().is_some() {
            arrived += 1;
        }
        arrivals.add(arrived);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the measured time in seconds, for readings at 1 s and 7 s and the last arrivals before them.
    fn over(first: f64, last: f64, delivered: u64) -> f64 {
        let began = Instant::now();
        let reading = |at: f64, arrived: f64, delivered| Reading {
            at: began + Duration::from_secs_f64(at),
            delivered,
            arrived: began + Duration::from_secs_f64(arrived),
            failed: 0,
            counts: Counts::default(),
        };
        arrival_time(&reading(1.0, first, 3), &reading(7.0, last, 3 + delivered)).as_secs_f64()
    }

    #[track_caller]
    fn about(found: f64, wanted: f64) {
        assert!((found - wanted).abs() < 1e-6, "{found}, not {wanted}");
    }

    #[test]
    fn a_rate_is_that_of_whole_messages_and_of_the_time_that_they_took() {
        // One message each 0.9 s; the seventh is in flight.
        about(over(0.9, 6.3, 6), 5.4);
        about(over(0.999, 6.999, 60_000), 6.0);
        about(over(0.5, 0.5, 0), 6.0);
    }

    #[test]
    fn the_time_that_a_flood_stands_still_counts() {
        about(over(0.9, 2.7, 2), 7.0 - 0.9);
        about(over(0.999, 3.0, 60_000), 6.0);
        // Nothing had arrived for a long time before.
        about(over(0.1, 7.0, 60), 6.0);
    }
}
