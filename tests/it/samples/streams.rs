//! A stored database and an export give the answers that their release gave, and their leases and schedules continue.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use glocal_core::keys::TenantKey;
use glocal_core::limits::STREAM_READ_BYTES;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{RawFilter, RawName, TenantId};
use glocal_core::quota::memory::{MemoryLimits, Pool};
use glocal_core::time::Time;
use glocal_store::{Import, ImportTarget, Keys, Local};
use glocal_stream::Now;
use glocal_stream::home::{Action, Changes, Home, Terms};
use glocal_stream::keeper::{Address, Answer, Operation, Permissions, Quota, Target};
use glocal_stream::key::Kind;
use glocal_stream::store::{KeyRange, Store as _, TenantChanges};
use serde_json::Value;

use super::{
    Sample, V0_1, V0_5, V0_6, V0_7, V0_8, V0_9, V0_10, V0_11, assert_keeps, large_value, saved, saved_json, since,
};
use crate::fixtures::tenant;

const TENANT: TenantKey = TenantKey(0);
const HUB_STATE: &str = "nodes/global-hub/state";
const MINUTE_MS: u64 = 60_000;
/// Each record of `streams.log` begins at a block. The last block has the stamp.
const BLOCK_BYTES: usize = 4096;

struct Everything;

impl Permissions for Everything {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn of_agent(&self, _: &str) -> Option<Arc<dyn Permissions>> {
        Some(Arc::new(Self))
    }
}

/// Home of one tenant on a real store. Its clock begins at the sample's time, and moves only when a test says so.
struct Site {
    home: Home,
    store: Local,
    tenant: TenantId,
    elapsed_ms: u64,
    sample: Sample,
}

impl Site {
    fn stored(id: &str) -> Self {
        Self::open(Sample::of(V0_1), HUB_STATE, id)
    }

    /// Opens a store with a log and segments. `end` is `stopped` or `killed`.
    fn unpacked(release: &str, end: &str, id: &str) -> Self {
        let sample = Sample::of(release);
        sample.unpack(end, HUB_STATE);
        let mut segments = std::fs::read_dir(sample.path(HUB_STATE).join("streams.values")).unwrap();
        assert!(segments.next().is_some());
        Self::open(sample, HUB_STATE, id)
    }

    async fn imported(release: &str) -> Self {
        let site = Self::open(Sample::of(release), "nodes/east-broker/state", "acme");
        let key = Keys::read(&site.sample.path("export.key")).unwrap();
        let mut export = File::open(saved(release, "acme.streams")).unwrap();
        let imported = site.store.run(move |store| {
            store.import(
                &tenant("acme"),
                Import { place: ImportTarget::home(1), replaces: false, key: key.as_ref() },
                &mut export,
            )
        });
        imported.await.unwrap();
        site
    }

    fn open(sample: Sample, state_dir: &str, id: &str) -> Self {
        let state_dir = sample.path(state_dir);
        let store = Local::new(&state_dir, state_dir.join("stream-key"));
        store.set_generation(&tenant(id), 1);
        let memory = Arc::new(Pool::new(MemoryLimits { node_bytes: 1 << 30, tenant_bytes: 1 << 30 }));
        let quota = Quota {
            bytes: 1 << 26,
            streams: 20,
            consumers: 50,
            payload_bytes: 1 << 19,
            is_replicated: false,
            ignores_replicas: false,
            compresses: true,
        };
        let mut home = Home::default();
        let mut terms = Terms::new(quota);
        // Since 0.7.0, a schedule names its publisher. Earlier ones must run without any rights.
        if sample.is_since(V0_7) {
            terms.permissions = Some(Arc::new(Everything));
        }
        home.set(TENANT, terms, &memory.open(TENANT), 1);
        Self { home, store, tenant: tenant(id), elapsed_ms: 0, sample }
    }

    fn now(&self) -> Now {
        let unix_ms = u64::try_from(self.sample.now.0).unwrap() * 1000 + self.elapsed_ms;
        Now { time: Time::from_millis(self.elapsed_ms), unix_ns: unix_ms * 1_000_000 }
    }

    /// Lets the home work for one second of its clock. Returns the messages that it sends to requesters.
    async fn work(&mut self) -> Vec<Answer> {
        let mut sent = Vec::new();
        for _ in 0..200 {
            self.elapsed_ms += 5;
            let now = self.now();
            for action in self.home.poll(now) {
                match action {
                    Action::Own(_) => self.home.owned(TENANT, self.store.own(&self.tenant).await, now),
                    Action::Read(_, ranges) => {
                        self.home.read(TENANT, self.store.read(&self.tenant, &ranges, STREAM_READ_BYTES).await, now);
                    }
                    Action::Commit(track, changes) => {
                        let changes: Vec<_> = changes.into_iter().map(|changes| self.named(changes)).collect();
                        self.home.stored(track, &self.store.commit(&changes).await, now);
                    }
                    Action::Send(_, answers) => sent.extend(answers),
                    Action::Subscribe(..) | Action::Announce(..) => {}
                    Action::Report(_, problem) => panic!("{problem}"),
                }
            }
        }
        sent.retain(|answer| matches!(answer.target, Target::Requester { .. }));
        sent
    }

    fn named(&self, Changes { term, deleted, written, .. }: Changes) -> TenantChanges {
        TenantChanges { tenant: self.tenant.clone(), term, deleted, written }
    }

    async fn send(&mut self, subject: &str, headers: &str, payload: &str) -> Vec<Answer> {
        let operation = Operation {
            subject: subject.into(),
            headers: Bytes::from(headers.to_owned()),
            payload: Bytes::from(payload.to_owned()),
            reply: Some(Address { inbox: "_INBOX.sample".into(), origin: BrokerIndex(0), token: 0 }),
            permissions: Arc::new(Everything),
            mqtt: None,
        };
        self.home.offer(TENANT, operation);
        self.work().await
    }

    async fn ask(&mut self, request: &str, body: &str) -> Value {
        serde_json::from_slice(&self.send(&format!("$JS.API.{request}"), "", body).await[0].payload).unwrap()
    }

    /// Takes and acknowledges all jobs that are ready. Returns their payloads.
    async fn finish_jobs(&mut self) -> Vec<Bytes> {
        let answers = self.send("$JS.API.CONSUMER.MSG.NEXT.orders.workers", "", r#"{"batch":9,"no_wait":true}"#).await;
        let mut payloads = Vec::new();
        for job in answers.into_iter().filter(|answer| !answer.reply.is_empty()) {
            self.send(&job.reply, "", "+ACK").await;
            payloads.push(job.payload);
        }
        payloads
    }

    async fn kinds(&self) -> BTreeSet<Kind> {
        self.store.own(&self.tenant).await.unwrap();
        let read = self.store.read(&self.tenant, &[KeyRange::ALL], usize::MAX).await.unwrap();
        read.rows.iter().map(|row| row.key.kind).collect()
    }

    async fn wait_minutes(&mut self, minutes: u64) {
        self.elapsed_ms += minutes * MINUTE_MS;
        self.work().await;
    }

    async fn last_payload(&mut self, stream: &str, subject: &str) -> Option<Vec<u8>> {
        let body = format!(r#"{{"last_by_subj":"{subject}"}}"#);
        let answer = self.ask(&format!("STREAM.MSG.GET.{stream}"), &body).await;
        Some(base64::engine::general_purpose::STANDARD.decode(answer["message"]["data"].as_str()?).unwrap())
    }
}

async fn has_the_recorded_contents_and_continues(mut site: Site) {
    let recorded = saved_json(&site.sample.release, "streams.json");
    for exchange in recorded["answers"].as_array().unwrap() {
        let request = exchange["request"].as_str().unwrap();
        let answer = site.ask(request, exchange["body"].as_str().unwrap()).await;
        assert_keeps(&exchange["answer"], &answer, request);
    }

    let repeated = site.send("events.door", "NATS/1.0\r\nNats-Msg-Id: 4711\r\n\r\n", "open").await;
    let repeated: Value = serde_json::from_slice(&repeated[0].payload).unwrap();
    assert_eq!((repeated["duplicate"].as_bool(), repeated["seq"].as_u64()), (Some(true), Some(1)));
    assert_eq!(site.last_payload("latest", "latest.price").await.unwrap(), b"42");

    assert_eq!(site.finish_jobs().await, ["waiting"], "one job is leased, and one delayed");
    assert_eq!(site.send(recorded["lease"].as_str().unwrap(), "", "+ACK").await.len(), 1);
    site.wait_minutes(31).await;
    assert_eq!(site.finish_jobs().await, ["delayed"]);
    site.wait_minutes(31).await;
    assert_eq!(site.finish_jobs().await, ["scheduled"]);
    assert_eq!(site.ask("STREAM.INFO.orders", "").await["state"]["messages"], 0);

    assert_eq!(site.last_payload("events", "events.tick").await, None);
    site.wait_minutes(60).await;
    assert_eq!(site.last_payload("events", "events.tick").await.unwrap(), b"repeated");
}

#[tokio::test]
async fn a_database_has_its_contents_and_continues() {
    has_the_recorded_contents_and_continues(Site::stored("acme")).await;
}

#[tokio::test]
async fn an_export_has_its_contents_and_continues() {
    has_the_recorded_contents_and_continues(Site::imported(V0_1).await).await;
}

#[tokio::test]
async fn a_store_with_log_and_segments_continues_after_a_stop_and_after_a_kill() {
    let ends = |release| [(release, "stopped"), (release, "killed")];
    for (release, end) in since(V0_5).into_iter().flat_map(ends) {
        has_the_recorded_contents_and_continues(Site::unpacked(release, end, "acme")).await;
        let last_answered = Site::unpacked(release, end, "beta").last_payload("events", "events.last").await;
        assert_eq!(last_answered.unwrap(), large_value().as_bytes(), "{release} {end}");
    }
}

/// Returns the offset of the first record with another id than the one at the start of the log. It must have the
/// number 0.
fn start_of_second_generation(log: &[u8]) -> usize {
    let id = |record: usize| &log[record + 8..record + 16];
    let word = |offset: usize| u32::from_be_bytes(log[offset..offset + 4].try_into().unwrap()) as usize;
    let mut record = 0;
    while id(record) == id(0) {
        record += (24 + word(record + 20)).next_multiple_of(BLOCK_BYTES);
    }
    assert_eq!(word(record + 16), 0);
    record
}

/// Each message is lost with its generation, so no checkpoint has stored it.
#[tokio::test]
async fn both_generations_of_a_log_are_replayed() {
    for release in since(V0_6) {
        replays_both_generations(release).await;
    }
}

async fn replays_both_generations(release: &str) {
    for (generations, expected) in [(2, [true, true]), (1, [true, false]), (0, [false, false])] {
        let sample = Sample::of(release);
        sample.unpack("killed", HUB_STATE);
        let file = sample.path(HUB_STATE).join("streams.log");
        let mut log = std::fs::read(&file).unwrap();
        let ends = [0, start_of_second_generation(&log), log.len() - BLOCK_BYTES];
        log[ends[generations]..ends[2]].fill(0);
        std::fs::write(file, log).unwrap();

        let mut site = Site::open(sample, HUB_STATE, "beta");
        let older = site.last_payload("events", "events.older").await;
        let last = site.last_payload("events", "events.last").await;
        assert_eq!([older.is_some(), last.is_some()], expected, "{release}: {generations} generations");
    }
}

#[tokio::test]
async fn exports_of_the_versions_2_and_4_have_their_contents_and_continue() {
    for (release, version) in [(V0_5, 2), (V0_6, 2), (V0_7, 4), (V0_8, 4), (V0_9, 4), (V0_10, 4), (V0_11, 4)] {
        let start = format!("glocal-streams-{version}");
        assert!(std::fs::read(saved(release, "acme.streams")).unwrap().starts_with(start.as_bytes()));
        has_the_recorded_contents_and_continues(Site::imported(release).await).await;
    }
}

#[tokio::test]
async fn another_tenant_has_its_own_stream_of_the_same_name() {
    assert_eq!(Site::stored("beta").last_payload("events", "events.door").await.unwrap(), b"of beta");
}

#[tokio::test]
async fn the_samples_have_every_kind_of_row() {
    let sites = [
        (Site::stored("acme"), Kind::Schedule),
        (Site::imported(V0_1).await, Kind::Schedule),
        (Site::unpacked(V0_5, "stopped", "acme"), Kind::Summary),
        (Site::unpacked(V0_5, "killed", "acme"), Kind::Summary),
        (Site::imported(V0_5).await, Kind::Summary),
        (Site::unpacked(V0_6, "stopped", "acme"), Kind::Summary),
        (Site::unpacked(V0_6, "killed", "acme"), Kind::Summary),
        (Site::imported(V0_6).await, Kind::Summary),
    ];
    for (site, last_kind) in sites {
        let kinds = site.kinds().await;
        // The embedded store keeps data keys in the tenant's head, not in a row.
        let of_its_release = Kind::ALL.into_iter().filter(|kind| *kind <= last_kind);
        assert_eq!(kinds, of_its_release.filter(|kind| *kind != Kind::Keys).collect());
    }
    for archive in ["devices-home", "devices-plant"] {
        let sample = Sample::further(V0_7, "devices");
        let state_dir = if archive == "devices-home" { HUB_STATE } else { "nodes/east-broker/state" };
        sample.unpack(archive, state_dir);
        let kinds = Site::open(sample, state_dir, "acme").kinds().await;
        assert!(kinds.is_superset(&[Kind::Session, Kind::Queued].into()), "{archive}: {kinds:?}");
    }
}
