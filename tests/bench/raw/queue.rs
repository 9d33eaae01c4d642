//! Durable work queues: one publisher and several workers for each tenant, all on one thread.
//!
//! A message carries its number. Its latencies count from the moment at which it was due, so a slow server cannot hide
//! a delay. The run fails if a publish is refused, if a message is lost or delivered twice, or if the queue is not
//! empty at the end.

mod background;
mod http;
mod jetstream;
mod link;
mod postgres;
mod rates;
mod searches;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
pub(crate) use background::{Background, background};
use clap::Args;
use glocal_load::cpu::named_process;
use glocal_load::latency::{Latency, micros};
use glocal_load::pace::Schedule;
use glocal_load::report::Measurement;
pub(crate) use jetstream::{CreateStreams, create_streams};
use link::Tenants;
pub(crate) use rates::{Rates, rates};
pub(crate) use searches::{Searches, searches};
use tokio::sync::Notify;
use tokio::task::{JoinSet, LocalSet};

/// Maximum number of a tenant's messages that are published and not finished.
const WINDOW: usize = 4000;
/// Maximum number of messages in one write.
const WRITE_MESSAGES_MAX: usize = 500;
/// Length of the number at the beginning of a payload.
const DIGITS: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct Queue {
    #[command(flatten)]
    tenants: Tenants,
    /// The server is PostgreSQL, and the queue is a table.
    #[arg(long)]
    postgres: bool,
    /// The server is the HTTP port of a broker. Each message is one request.
    #[arg(long, conflicts_with = "postgres")]
    http: bool,
    /// Connections on which each tenant publishes over HTTP. By default, as many as it has workers.
    #[arg(long, requires = "http")]
    publishers: Option<usize>,
    /// Broker to read the CPU time of, `<name>=<pid>`.
    #[arg(long = "broker", value_parser = named_process)]
    brokers: Vec<(String, u32)>,
    /// Messages per second of each tenant. Without it, as many as possible.
    #[arg(long)]
    rate: Option<f64>,
    /// Seconds after which publishing ends.
    #[arg(long, default_value_t = 3600.0)]
    seconds: f64,
    /// Number of messages after which publishing ends.
    #[arg(long, default_value_t = usize::MAX)]
    count: usize,
    /// Publishing ends when this file exists.
    #[arg(long)]
    until: Option<std::path::PathBuf>,
    /// Sizes of payloads in bytes, used in turn.
    #[arg(long = "size", default_value = "256", value_delimiter = ',')]
    sizes: Vec<usize>,
    /// Number of subjects, used in turn.
    #[arg(long, default_value = "1")]
    subjects: std::num::NonZeroUsize,
    /// Gives each message an id for the detection of duplicates.
    #[arg(long)]
    ids: bool,
    /// Workers of each tenant, each with its own connection. With 0, a message is finished when it is stored, and it
    /// stays.
    #[arg(long, default_value_t = 36)]
    workers: usize,
    /// Messages in one pull.
    #[arg(long, default_value_t = 1)]
    batch: usize,
    /// Members of the stream's JSON configuration.
    #[arg(long, default_value = r#""retention":"workqueue""#)]
    config: String,
}

/// Latencies until a message is stored, delivered, and its acknowledgement is answered.
#[derive(Default)]
struct Times {
    stored: Latency,
    delivered: Latency,
    finished: Latency,
}

/// Record of one tenant's messages.
struct Ledger {
    options: Rc<Queue>,
    times: Rc<RefCell<Times>>,
    /// For each message: when it was due, and whether it was delivered.
    messages: RefCell<Vec<(Instant, bool)>>,
    finished: Cell<usize>,
    progress: Notify,
    unsent: http::Unsent,
}

/// Runs a future and its local tasks on this thread.
pub(crate) fn block_on(future: impl Future<Output = Result<()>>) -> Result<()> {
    LocalSet::new().block_on(&tokio::runtime::Builder::new_current_thread().enable_all().build()?, future)
}

pub(crate) async fn run(options: Queue) -> Result<()> {
    let options = Rc::new(options);
    let times = Rc::<RefCell<Times>>::default();
    let authority = options.tenants.authority()?;
    let mut workers = JoinSet::new();
    let mut publishers = JoinSet::new();
    let mut prepared = Vec::new();
    for tenant in options.tenants.numbers() {
        let agent = authority.agent(tenant)?;
        let ledger = Rc::new(Ledger::new(&options, &times));
        let link = if options.postgres {
            postgres::prepare(&agent, &ledger, &mut workers).await?
        } else if options.http {
            http::prepare(&agent, &ledger, &mut workers).await?
        } else {
            jetstream::prepare(&agent, &ledger, &mut workers).await?
        };
        prepared.push((link, ledger));
    }
    let measured = Measurement::begin(options.protocol(), &options.brokers);
    for (mut link, ledger) in prepared {
        publishers.spawn_local(async move {
            if ledger.options.postgres {
                postgres::publish(&mut link, &ledger).await?;
            } else if ledger.options.http {
                http::publish(&ledger).await?;
            } else {
                jetstream::publish(&mut link, &ledger).await?;
            }
            ledger.await_open(0).await.map(|()| link)
        });
    }
    let links = tokio::select! {
        links = publishers.join_all() => links.into_iter().collect::<Result<Vec<_>>>()?,
        // A worker ends only by an error.
        Some(ended) = workers.join_next() => return ended?.context("a worker"),
    };
    let times = times.take();
    let mut report = measured.end(times.finished.count());
    workers.shutdown().await;
    for mut link in links.into_iter().filter(|_| options.workers > 0) {
        let left = if options.postgres {
            postgres::remove(&mut link).await?
        } else if options.http {
            http::remove(&mut link).await?
        } else {
            jetstream::remove(&mut link).await?
        };
        ensure!(left == 0, "{left} acknowledged messages are still in the queue");
    }
    for (name, latency) in [("stored", times.stored), ("delivered", times.delivered), ("finished", times.finished)] {
        for (quantile, share) in [("p50", 0.5), ("p99", 0.99)] {
            report = report.with(&format!("{name}_{quantile}_ms"), micros(latency.quantile_ns(share)) / 1000.0);
        }
    }
    report.print()
}

impl Queue {
    const fn protocol(&self) -> &'static str {
        match self {
            Self { postgres: true, .. } => "postgres",
            Self { http: true, .. } => "http",
            _ => "nats",
        }
    }
}

impl Ledger {
    fn new(options: &Rc<Queue>, times: &Rc<RefCell<Times>>) -> Self {
        let options = Rc::clone(options);
        let times = Rc::clone(times);
        Self {
            options,
            times,
            messages: RefCell::default(),
            finished: Cell::new(0),
            progress: Notify::new(),
            unsent: http::Unsent::new(),
        }
    }

    fn published(&self) -> usize {
        self.messages.borrow().len()
    }

    /// Waits until at most `open_max` messages are unfinished.
    async fn await_open(&self, open_max: usize) -> Result<()> {
        while self.published() - self.finished.get() > open_max {
            let waited = tokio::time::timeout(crate::client::SILENCE, self.progress.notified()).await;
            waited.with_context(|| {
                format!("only {} of {} messages are finished", self.finished.get(), self.published())
            })?;
        }
        Ok(())
    }

    /// Waits for the next messages to publish and returns their numbers, or `None` at the end. It can be cancelled.
    async fn due(&self, began: Instant) -> Result<Option<Range<usize>>> {
        let first = self.published();
        let is_stopped = self.options.until.as_ref().is_some_and(|file| file.exists());
        if is_stopped || first == self.options.count || began.elapsed() >= Duration::from_secs_f64(self.options.seconds)
        {
            return Ok(None);
        }
        // The window opens with the finished messages, so that a slow server is soon done after the end.
        self.await_open((WRITE_MESSAGES_MAX + self.finished.get()).min(WINDOW - WRITE_MESSAGES_MAX)).await?;
        let due = |number| self.options.rate.map(|rate| Schedule::new(began, rate).due(number as u64));
        if let Some(moment) = due(first).filter(|moment| *moment > Instant::now()) {
            tokio::time::sleep_until(moment.into()).await;
        }
        let now = Instant::now();
        let moments = (first..self.options.count).take(WRITE_MESSAGES_MAX).map(|number| due(number).unwrap_or(now));
        self.messages.borrow_mut().extend(moments.take_while(|moment| *moment <= now).map(|moment| (moment, false)));
        Ok(Some(first..self.published()))
    }

    /// Returns the payload of a message: its number and padding.
    fn payload(&self, number: usize) -> String {
        let size = self.options.sizes[number % self.options.sizes.len()];
        format!("{number:0DIGITS$}{}", "x".repeat(size.saturating_sub(DIGITS)))
    }

    fn stored(&self, number: usize) {
        self.times.borrow_mut().stored.record_duration(self.messages.borrow()[number].0.elapsed());
        if self.options.workers == 0 {
            self.finish(number);
        }
    }

    /// Records a delivery and returns the number of its message.
    fn delivered(&self, payload: &[u8]) -> Result<usize> {
        let number: usize = str::from_utf8(payload.get(..DIGITS).context("a payload is too short")?)?.parse()?;
        let mut messages = self.messages.borrow_mut();
        let (due, delivered) = messages.get_mut(number).context("a delivered message was not published")?;
        ensure!(!std::mem::replace(delivered, true), "message {number} was delivered twice");
        self.times.borrow_mut().delivered.record_duration(due.elapsed());
        Ok(number)
    }

    fn finish(&self, number: usize) {
        self.times.borrow_mut().finished.record_duration(self.messages.borrow()[number].0.elapsed());
        self.finished.set(self.finished.get() + 1);
        self.progress.notify_one();
    }
}
