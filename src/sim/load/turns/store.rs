//! Measures the cost of each *turn*, the work done without a pause, at the broker that stores a tenant's streams (its
//! *home*). It runs an arbitrary [`Input`] of one NATS client on one broker, with the real [`Host`] and a map of rows.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, BytesMut};
use glocal_core::access::bundle::{Section, StreamTerms};
use glocal_core::keys::TenantKey;
use glocal_core::limits::{MAX_PAYLOAD_BYTES_CEILING, STREAM_READ_BYTES};
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::session::advisory::{Advisor, AdvisoryPublisher, Next};
use glocal_host::{Host, Job, JobResult};
use glocal_stream::store::{TenantChanges, Term};
use glocal_wire::nats::ConnectOptions;
use glocal_wire::nats::client::{self, ClientLimits, ServerNext, ServerOp};

use crate::hosting::{self, Jobs};
use crate::load::net::Net;
use crate::load::peer::{Peer, Protocol};
use crate::meter::{Kind, Meter};
use crate::oracle::Violation;
use crate::rows::RowMap;

mod input;
mod messages;

pub use input::{Input, PREFIX};
use input::{Step, Verb};
use messages::{Message, Repetition};

/// Maximum size of one step in bytes. Later repetitions are left out.
const STEP_BYTES_MAX: usize = 8 * 1000 * 1000;
/// Maximum number of rounds for one input.
const ROUNDS_MAX: usize = 3_000;
/// Reply subject of the client. It has many tokens, so that many wildcards can nearly match it.
const INBOX: &[u8] = b"a.a.a.a.a.a.a.a.a.a.z";
/// Number of its tokens before the last one.
const INBOX_TOKENS: usize = INBOX.len() / 2;
/// Time without work after which a step is complete, in milliseconds.
const REST_MS: u64 = 100;
/// Time that the verb `wait` lets pass, in milliseconds.
const WAIT_MS: u64 = 60_000;
/// Minimum time between two rounds, in microseconds.
const ROUND_MICROS_MIN: u64 = 100;
/// Text by which an error response is recognised.
const ERROR_MARK: &[u8] = b"\"error\":{\"";
/// Number of positions at the start of a response that are searched for [`ERROR_MARK`].
const ERROR_SEARCH_BYTES: usize = 100;
const CLIENT_LIMITS: ClientLimits =
    ClientLimits { line_bytes_max: 4096, payload_bytes_max: MAX_PAYLOAD_BYTES_CEILING as usize };

/// State of the measurement of one input.
struct Run<'r, 'm> {
    net: Net,
    tenant: TenantKey,
    host: Host<Jobs>,
    /// Time of the host's next turn, unless it gets input earlier.
    wakes_at: Option<Time>,
    rows: RowMap,
    advisor: Arc<Advisor>,
    publishers: Vec<AdvisoryPublisher>,
    session: Peer,
    /// Bytes of the client that its session has not consumed.
    input: BytesMut,
    last_sid: u32,
    /// Reply subjects of the unacknowledged deliveries.
    delivered: Vec<String>,
    /// Number of error responses.
    refusals: usize,
    rounds: usize,
    meter: &'r mut Meter<'m>,
}

/// Runs an input from the beginning. Returns the number of operations that the home has refused.
///
/// # Errors
/// Fails if the broker cannot be built, or if it ends the client's session.
pub fn run(input: &Input, meter: &mut Meter<'_>) -> Result<usize, Violation> {
    let net = Net::new(1, Vec::new(), 1)?;
    let mut run = Run::new(net, meter).ok_or_else(|| Violation("the home cannot be built".to_owned()))?;
    let options = ConnectOptions { verbose: false, pedantic: false, headers: true, ..ConnectOptions::default() };
    client::encode_connect_into(&mut run.input, &options);
    run.subscribe(INBOX)?;
    for step in &input.steps {
        run.step(step)?;
    }
    Ok(run.refusals)
}

impl<'r, 'm> Run<'r, 'm> {
    fn new(mut net: Net, meter: &'r mut Meter<'m>) -> Option<Self> {
        let site = net.sites.first_mut()?;
        site.driver.apply(Command::EndStartup);
        let tenant = site.tenant(0)?;
        let mut section = Section::clone(&tenant.section());
        section.set_streams(Some(StreamTerms::new(site.shared.node.clone())));
        site.shared.tenants().renew([Arc::new(section)]).ok()?;
        let advisor = Arc::new(Advisor::new(Arc::clone(&site.shared)));
        Some(Self {
            tenant: tenant.key(),
            host: hosting::start(&site.shared, Arc::clone(&advisor), net.now, 1),
            wakes_at: Some(net.now),
            rows: RowMap::default(),
            advisor,
            publishers: Vec::new(),
            session: Peer::new(Protocol::Nats, site, 0, 0)?,
            input: BytesMut::new(),
            last_sid: 0,
            delivered: Vec::new(),
            refusals: 0,
            rounds: 0,
            net,
            meter,
        })
    }

    fn step(&mut self, step: &Step) -> Result<(), Violation> {
        match step.verb {
            Verb::Sub => {
                (0..step.times).try_for_each(|at| self.subscribe(Repetition { step, at }.filter().as_bytes()))?;
            }
            Verb::Wait => self.net.now = self.net.now.plus_millis(WAIT_MS),
            Verb::Restart => {
                run_uncounted(self.meter, Kind::Reopen, || self.host.reopen(self.tenant));
                self.wakes_at = Some(self.net.now);
            }
            _ => {}
        }
        for at in 0..step.times {
            for Message { subject, headers, payload } in (Repetition { step, at }).messages(&mut self.delivered) {
                let (out, subject) = (&mut self.input, subject.as_bytes());
                let encoded = if headers.is_empty() {
                    client::encode_pub_into(out, subject, INBOX, &payload)
                } else {
                    client::encode_hpub_into(out, subject, INBOX, headers.as_bytes(), &payload)
                };
                encoded.map_err(|error| Violation(error.to_string()))?;
            }
            if self.input.len() >= STEP_BYTES_MAX {
                break;
            }
        }

        while self.rounds < ROUNDS_MAX
            && let Some(time) = self.next_round_at()
        {
            self.rounds += 1;
            self.net.now = time.max(self.net.now.plus_micros(ROUND_MICROS_MIN));
            self.feed_session()?;
            self.run_host();
            self.run_publisher();
            self.read_responses()?;
        }
        Ok(())
    }

    fn subscribe(&mut self, filter: &[u8]) -> Result<(), Violation> {
        self.last_sid += 1;
        client::encode_sub_into(&mut self.input, filter, b"", self.last_sid.to_string().as_bytes())
            .map_err(|error| Violation(error.to_string()))
    }

    /// Returns `None` if nothing has work soon.
    fn next_round_at(&self) -> Option<Time> {
        if !self.input.is_empty() || !self.publishers.is_empty() {
            return Some(self.net.now);
        }
        self.wakes_at.filter(|time| *time <= self.net.now.plus_millis(REST_MS))
    }

    /// Passes input to the session until it must wait, so that the home finds a backlog.
    fn feed_session(&mut self) -> Result<(), Violation> {
        while !self.input.is_empty() {
            let used = self.session.on_bytes(&self.input, self.net.now, &mut self.net.effects)?;
            self.input.advance(used);
            let effects = &self.net.effects;
            let goes_on = !effects.waits && (effects.more || used > 0 || !effects.commands.is_empty());
            self.carry_out_effects();
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    fn carry_out_effects(&mut self) {
        let effects = &mut self.net.effects;
        effects.flush(&self.net.sites[0].shared, self.net.now);
        effects.replies.clear();
        effects.allowances.clear();
        let commands = std::mem::take(&mut effects.commands);
        if !commands.is_empty() {
            self.apply(commands);
        }
    }

    fn apply(&mut self, commands: Vec<Command>) {
        let site = &mut self.net.sites[0];
        for command in commands {
            site.driver.apply(command);
        }
        site.commit(self.net.now);
    }

    /// Gives the host a turn, and completes its jobs at once.
    fn run_host(&mut self) {
        self.host.environment().set_time(self.net.now);
        self.take_news();
        run_uncounted(self.meter, Kind::Steps, || self.wakes_at = self.host.turn());
        for job in self.host.environment().take_started() {
            let (kind, done) = self.complete(job);
            run_uncounted(self.meter, kind, || self.host.on_done(done));
            self.wakes_at = Some(self.net.now);
        }
        self.take_news();
    }

    fn take_news(&mut self) {
        let queues = &self.net.sites[0].shared.reliable.home;
        if let Poll::Ready(news) = queues.poll_events(&Context::from_waker(Waker::noop())) {
            run_uncounted(self.meter, Kind::News, || self.host.on_news(news));
            self.wakes_at = Some(self.net.now);
        }
    }

    /// Returns the result of a job, with the kind of the turn that processes it.
    fn complete(&mut self, job: Job) -> (Kind, JobResult) {
        match job {
            Job::List => (Kind::Rows, JobResult::Listed(Ok(Vec::new()))),
            Job::Own(tenant, _) => (Kind::Rows, JobResult::Owned(tenant, Ok(Term(1)), None)),
            Job::Read(tenant, _, ranges) => {
                (Kind::Rows, JobResult::Read(tenant, Ok(self.rows.read(&ranges, STREAM_READ_BYTES))))
            }
            Job::Commit(track, changes) => {
                for TenantChanges { deleted, written, .. } in changes {
                    self.rows.change(&deleted, written);
                }
                (Kind::Stored, JobResult::Stored(track, Ok(())))
            }
            Job::CatchUp => (Kind::Stored, JobResult::CaughtUp),
            Job::Apply { commands, done, .. } => {
                self.apply(commands);
                (Kind::Applied, done)
            }
            Job::ClosePorts { closings, .. } => {
                self.apply(closings.into_iter().map(|(_, close)| close).collect());
                (Kind::Applied, JobResult::Nothing)
            }
        }
    }

    /// Gives the publisher of advisories a turn, if it has messages.
    fn run_publisher(&mut self) {
        if let Poll::Ready(woken) = self.advisor.poll_woken(&Context::from_waker(Waker::noop())) {
            self.publishers.extend(woken);
        }
        let Some(mut publisher) = self.publishers.pop() else { return };
        let Net { sites, effects, now, .. } = &mut self.net;
        let mut next = Next::Rest;
        (self.meter)(Kind::Advisories, &mut || {
            next = self.advisor.turn(&mut publisher, *now, effects);
            effects.flush(&sites[0].shared, *now);
            effects.batch.work.units()
        });
        self.carry_out_effects();
        self.take_news();
        if next == Next::Rest { self.advisor.park(publisher) } else { self.publishers.push(publisher) }
    }

    /// Reads all messages for the client, and notes its deliveries and refusals.
    fn read_responses(&mut self) -> Result<(), Violation> {
        let Some(handle) = self.session.handle() else { return Ok(()) };
        self.net.read(handle);
        let output = self.net.last_read_bytes();
        let mut rest = output.as_slice();
        while let ServerNext::Op { op, bytes } =
            client::next_server_op(rest, &CLIENT_LIMITS).map_err(|error| Violation(error.to_string()))?
        {
            rest = &rest[bytes..];
            let ServerOp::Msg { sid: b"1", reply, payload, .. } = op else { continue };
            if reply.starts_with(b"$JS.ACK.") {
                self.delivered.push(String::from_utf8_lossy(reply).into_owned());
            }
            let is_refusal = payload.windows(ERROR_MARK.len()).take(ERROR_SEARCH_BYTES).any(|text| text == ERROR_MARK);
            self.refusals += usize::from(is_refusal);
        }
        Ok(())
    }
}

/// Runs a turn whose work is not counted.
fn run_uncounted(meter: &mut Meter<'_>, kind: Kind, turn: impl FnOnce()) {
    let mut turn = Some(turn);
    meter(kind, &mut || {
        if let Some(turn) = turn.take() {
            turn();
        }
        0
    });
}
