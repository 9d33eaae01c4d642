//! Measures how well tenants are isolated: the latency of one tenant's messages at a low, steady rate, alone and while
//! other tenants flood the brokers. Every protocol uses the same measurement.
//!
//! Latencies are measured from the moment a message was due. The publisher follows the clock on its own thread. Its
//! subscriber and the floods run on other threads or in another process, so their work does not delay the publisher.
//! The remaining delay by the load generator is measured and reported.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Map, Value};

use crate::Progress;
use crate::flood_process::{FloodProcess, Reading};
use crate::head::{Flows, HEAD_BYTES, Head};
use crate::latency::{Latency, micros};
use crate::pace::{Clock, Schedule};
use crate::watch::{Watch, is_starved, late_line};

/// Time between two checks for arrivals.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Longest time until the first message arrives.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Flow of messages that are not counted; those of the phases begin at 1.
const WARM_UP_FLOW: u16 = 0;
/// Rate of the messages that probe whether the subscriber is reachable, per second.
const PROBE_RATE: f64 = 20.0;
/// Number of probes between two checks for an arrival. The wait for the second one paces the checks.
const PROBES_PER_CHECK: u64 = 2;

/// Size, rate and phases of the messages.
#[derive(Clone, Copy, Debug)]
pub struct Trickle {
    /// Messages per second.
    pub rate: f64,
    /// Bytes of each payload.
    pub size: usize,
    /// Length of each phase.
    pub duration: Duration,
    /// Time before each phase that is not counted.
    pub warm_up: Duration,
    /// Time after each phase in which late messages still count.
    pub grace: Duration,
}

/// Arrivals at the subscriber. Clones share them.
#[derive(Clone, Debug)]
pub struct Arrivals {
    clock: Clock,
    flows: Arc<Mutex<Flows>>,
}

impl Arrivals {
    /// Returns an empty count.
    pub fn start() -> Self {
        Self { clock: Clock::start(), flows: Arc::default() }
    }

    /// Counts a payload that has just arrived.
    pub fn add(&self, payload: &[u8]) {
        let now = self.clock.now_ns();
        self.flows().add(payload, now);
    }

    fn flows(&self) -> MutexGuard<'_, Flows> {
        self.flows.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Publishes one payload. Waits while the broker accepts nothing.
pub type Publish<'a> = &'a mut dyn FnMut(&[u8]) -> Result<()>;

/// Publisher at a steady rate.
pub struct Victim<'a> {
    trickle: Trickle,
    arrivals: &'a Arrivals,
    publish: Publish<'a>,
    watch: Watch,
    flow: u16,
}

/// Results of one phase.
#[derive(Debug)]
pub struct Phase {
    /// Published messages.
    pub published: u64,
    /// Arrivals at the subscriber.
    pub flows: Flows,
    /// How late the publisher's thread woke.
    ticks_late: Latency,
    /// How late an idle thread of the load generator woke.
    tool_late: Latency,
}

impl<'a> Victim<'a> {
    /// Returns a publisher. Its messages are counted in `arrivals`.
    pub fn new(trickle: Trickle, arrivals: &'a Arrivals, publish: Publish<'a>) -> Result<Self> {
        ensure!(trickle.size >= HEAD_BYTES, "--size {} has no room for a time: at least {HEAD_BYTES}", trickle.size);
        ensure!(trickle.rate > 0.0 && !trickle.duration.is_zero(), "--rate and --duration must be positive");
        Ok(Self { trickle, arrivals, publish, watch: Watch::start(), flow: WARM_UP_FLOW })
    }

    /// Publishes until something arrives, since interest must first cross the mesh. Returns false if nothing arrives in
    /// time.
    pub fn await_first_arrival(&mut self, patience: Duration) -> Result<bool> {
        let deadline = Instant::now() + patience;
        while self.arrivals.flows().messages == 0 {
            if Instant::now() > deadline {
                return Ok(false);
            }
            self.publish_all(WARM_UP_FLOW, Schedule::new(Instant::now(), PROBE_RATE), PROBES_PER_CHECK, &mut |_| {})?;
        }
        Ok(true)
    }

    /// Publishes `count` messages when they are due; returns how late this thread woke for them.
    fn publish_all(
        &mut self,
        flow: u16,
        schedule: Schedule,
        count: u64,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Latency> {
        let mut late = Latency::default();
        let mut reported_at = Instant::now();
        let mut payload = vec![b'.'; self.trickle.size];
        for number in 0..count {
            let due = schedule.due(number);
            if due > reported_at + POLL_INTERVAL {
                progress(number);
                reported_at = Instant::now();
            }
            if let Some(woke) = schedule.wait(number) {
                late.record_duration(woke);
            }
            let number = u32::try_from(number).unwrap_or(u32::MAX);
            Head { flow, number, due: self.arrivals.clock.at_ns(due) }.write(&mut payload);
            (self.publish)(&payload)?;
        }
        Ok(late)
    }

    /// Warms up, publishes at the rate, and waits for late messages. Calls `on_boundary` when counting begins and when
    /// it ends.
    pub fn phase(
        &mut self,
        name: &str,
        progress: Progress<'_>,
        on_boundary: &mut dyn FnMut() -> Result<()>,
    ) -> Result<Phase> {
        let Trickle { rate, duration, warm_up, grace, .. } = self.trickle;
        progress("warming up", 0, 1);
        let schedule = Schedule::new(Instant::now(), rate);
        self.publish_all(WARM_UP_FLOW, schedule, schedule.count_within(warm_up), &mut |_| {})?;
        self.flow += 1;
        *self.arrivals.flows() = Flows::for_flow(self.flow);
        self.watch.take();
        on_boundary()?;
        let schedule = Schedule::new(Instant::now(), rate);
        let published = schedule.count_within(duration);
        let ticks_late =
            self.publish_all(self.flow, schedule, published, &mut |done| progress(name, done, published))?;
        on_boundary()?;
        let tool_late = self.watch.take();
        let deadline = Instant::now() + grace;
        loop {
            let arrived = self.arrivals.flows().sum(|count| count.arrived);
            if arrived >= published || Instant::now() >= deadline {
                break;
            }
            progress("waiting for what is late", arrived, published);
            std::thread::sleep(POLL_INTERVAL);
        }
        // Wait once more, because a duplicate arrives after the original.
        std::thread::sleep(POLL_INTERVAL);
        let flows = std::mem::replace(&mut *self.arrivals.flows(), Flows::for_flow(WARM_UP_FLOW));
        Ok(Phase { published, flows, ticks_late, tool_late })
    }
}

impl Phase {
    /// Returns the number of messages that did not arrive.
    pub fn lost(&self) -> u64 {
        self.published.saturating_sub(self.flows.sum(|count| count.arrived))
    }

    /// Returns true if the load generator was too slow for useful latencies.
    pub fn is_starved(&self) -> bool {
        is_starved(&self.tool_late, &self.flows.latency) || is_starved(&self.ticks_late, &self.flows.latency)
    }

    /// Returns the results as a JSON object.
    pub fn json(&self) -> Map<String, Value> {
        let mut object = self.flows.latency.json();
        for (key, value) in [
            ("published", self.published),
            ("arrived", self.flows.sum(|count| count.arrived)),
            ("lost", self.lost()),
            ("doubled", self.flows.sum(|count| count.duplicates)),
            ("misordered", self.flows.sum(|count| count.misordered)),
        ] {
            object.insert(key.to_owned(), value.into());
        }
        for (key, late) in [("ticks_late", &self.ticks_late), ("tool_late", &self.tool_late)] {
            object.insert(format!("{key}_p99_us"), micros(late.quantile_ns(0.99)).into());
            object.insert(format!("{key}_max_us"), micros(late.max_ns()).into());
        }
        object.insert("tool_starved".to_owned(), self.is_starved().into());
        object
    }

    /// Returns a line about the delay that the load generator itself caused.
    pub fn late_line(&self) -> String {
        late_line("in its publisher", &self.ticks_late, &self.tool_late, self.is_starved())
    }
}

/// Measures one tenant alone and then during the flood of another process. `flood` starts this process once the first
/// message has arrived.
pub fn measure(
    trickle: Trickle,
    flood_size: usize,
    arrivals: &Arrivals,
    publish: Publish<'_>,
    flood: impl FnOnce() -> Result<FloodProcess>,
) -> Result<Map<String, Value>> {
    let mut victim = Victim::new(trickle, arrivals, publish)?;
    ensure!(
        victim.await_first_arrival(FIRST_MESSAGE_TIMEOUT)?,
        "nothing arrives within {} s, without any flood",
        FIRST_MESSAGE_TIMEOUT.as_secs()
    );
    let mut flood = flood()?;
    let alone = victim.phase("alone", &mut |_, _, _| {}, &mut || Ok(()))?;
    flood.begin()?;
    let mut readings: Vec<Reading> = Vec::new();
    let beside = victim.phase("beside", &mut |_, _, _| {}, &mut || {
        readings.push(flood.read()?);
        Ok(())
    })?;
    let mut report = Map::new();
    report.insert("alone".to_owned(), alone.json().into());
    report.insert("beside".to_owned(), beside.json().into());
    if let [before, after] = readings.as_slice() {
        report.insert("flood".to_owned(), before.rates_until(after, flood_size));
    }
    Ok(report)
}
