//! Command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use glocal_load::cpu::named_process;
use glocal_load::report::Measurement;
use glocal_load::victim::Trickle;

use crate::queue::{Background, CreateStreams, Queue, Rates, Searches};
use crate::wire::Protocol;

/// Raw load for measuring brokers.
#[derive(Debug, Parser)]
#[command(name = "raw-load")]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(crate) mode: Mode,
}

/// Measurement.
#[derive(Debug, Subcommand)]
pub(crate) enum Mode {
    /// Maximum throughput from one publisher to one subscriber.
    Pair(Pair),
    /// Requests one after the other, and the time of each.
    Request(Request),
    /// New connections, each closed after the protocol's welcome.
    Connect(Connect),
    /// Idle connections, and their memory.
    Idle(Idle),
    /// One publisher, many subscribers.
    Fanout(Fanout),
    /// No broker: accepts a subscriber and then a publisher over mutual TLS, and copies the publisher's bytes to the
    /// subscriber.
    Relay(Relay),
    /// Latency of one tenant at a steady rate, alone and while another tenant floods.
    FloodAndVictim(FloodAndVictim),
    /// Flood of the mode above, which runs it in its own process.
    #[command(hide = true)]
    Flood(Flood),
    /// A durable work queue for each tenant: publish, pull and acknowledge.
    Queue(Queue),
    /// Publishes or fetches of one connection on a log.
    Rates(Rates),
    /// Creates streams that stay idle.
    CreateStreams(CreateStreams),
    /// Long work on a large stream.
    Background(Background),
    /// Searches in a large log.
    Searches(Searches),
}

/// Broker, and identity of the client.
#[derive(Clone, Debug, Args)]
pub(crate) struct Target {
    /// Protocol.
    #[arg(long, value_enum)]
    pub(crate) protocol: Protocol,
    /// Broker of the publisher, `<host>:<port>`.
    #[arg(long)]
    pub(crate) server: String,
    /// Broker of the subscriber, if it is a different one.
    #[arg(long)]
    pub(crate) subscribe_at: Option<String>,
    /// Certificate chain of the client, PEM.
    #[arg(long)]
    pub(crate) cert: PathBuf,
    /// Its key, PEM.
    #[arg(long)]
    pub(crate) key: PathBuf,
    /// Broker to read the CPU time of, `<name>=<pid>`; may be repeated.
    #[arg(long = "broker", value_parser = named_process)]
    pub(crate) brokers: Vec<(String, u32)>,
}

impl Target {
    /// Starts to measure time and CPU.
    pub(crate) fn measure(&self) -> Measurement {
        Measurement::begin(&self.protocol.name(), &self.brokers)
    }
}

#[derive(Debug, Args)]
pub(crate) struct Pair {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Payload of each message, in bytes.
    #[arg(long, default_value_t = 256)]
    pub(crate) size: usize,
    /// Messages.
    #[arg(long, default_value_t = 400_000)]
    pub(crate) count: u64,
    /// Number of subjects, used in turn. With as many as messages, none repeats.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub(crate) subjects: u64,
    /// Publishes in the class `bulk`. It needs the NATS protocol, where the class is a header that nats-server passes
    /// on.
    #[arg(long)]
    pub(crate) bulk: bool,
    /// Sends the headers of W3C Trace Context with each message, as OpenTelemetry does. It needs the NATS protocol.
    #[arg(long)]
    pub(crate) traced: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Request {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Payload of each request and answer, in bytes.
    #[arg(long, default_value_t = 256)]
    pub(crate) size: usize,
    /// Requests.
    #[arg(long, default_value_t = 10_000)]
    pub(crate) count: u64,
}

#[derive(Debug, Args)]
pub(crate) struct Connect {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Total number of connections.
    #[arg(long, default_value_t = 2_000)]
    pub(crate) count: u64,
    /// Number of connections that are opened at once.
    #[arg(long, default_value_t = 4)]
    pub(crate) threads: u64,
}

#[derive(Debug, Args)]
pub(crate) struct Idle {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Connections.
    #[arg(long, default_value_t = 5_000)]
    pub(crate) count: usize,
    /// Connections before the first reading of the broker's memory, so that memory allocated only once is not counted.
    #[arg(long, default_value_t = 100)]
    pub(crate) before: usize,
}

#[derive(Debug, Args)]
pub(crate) struct Fanout {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Subscribers, each with a connection of its own.
    #[arg(long, default_value_t = 1_000)]
    pub(crate) subscribers: usize,
    /// Payload of each message, in bytes.
    #[arg(long, default_value_t = 256)]
    pub(crate) size: usize,
    /// Messages.
    #[arg(long, default_value_t = 640)]
    pub(crate) count: u64,
    /// Messages that the publisher writes at once. At most two such bursts are in flight.
    #[arg(long, default_value_t = 16)]
    pub(crate) burst: u64,
}

#[derive(Debug, Args)]
pub(crate) struct Relay {
    /// Address to listen at.
    #[arg(long, default_value = "127.0.0.1:0")]
    pub(crate) listen: String,
    /// Certificate chain of the server, PEM.
    #[arg(long)]
    pub(crate) cert: PathBuf,
    /// Its key, PEM.
    #[arg(long)]
    pub(crate) key: PathBuf,
    /// Root of the clients' certificates, PEM.
    #[arg(long)]
    pub(crate) root: PathBuf,
    /// File for the address, written once the relay listens.
    #[arg(long)]
    pub(crate) ready_file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct FloodAndVictim {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Certificate chain of the tenant that floods, PEM.
    #[arg(long)]
    pub(crate) flood_cert: PathBuf,
    /// Its key, PEM.
    #[arg(long)]
    pub(crate) flood_key: PathBuf,
    /// Messages per second.
    #[arg(long, default_value_t = 100.0)]
    rate: f64,
    /// Bytes of each payload.
    #[arg(long, default_value_t = 256)]
    size: usize,
    /// Seconds of each phase, alone and during the flood.
    #[arg(long, default_value_t = 5.0)]
    duration: f64,
    /// Seconds before each phase that are not counted.
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Seconds after each phase in which late messages still count.
    #[arg(long, default_value_t = 10.0)]
    grace: f64,
    /// Payload of the flood's messages, in bytes.
    #[arg(long, default_value_t = 1024)]
    pub(crate) flood_size: usize,
}

impl FloodAndVictim {
    /// Returns the victim's messages.
    pub(crate) fn trickle(&self) -> Trickle {
        let [duration, warm_up, grace] = [self.duration, self.warm_up, self.grace].map(Duration::from_secs_f64);
        Trickle { rate: self.rate, size: self.size, duration, warm_up, grace }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Flood {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Payload of each message, in bytes.
    #[arg(long)]
    pub(crate) size: usize,
}
