//! Cells for headers and requests, with the answers for the owner, a narrow agent and the holder of a grant.
//!
//! `#` is the stream, and `~` the beginning of its subjects. Its first message has the subject `~.secret` and the id
//! `secret`. `<ack>` acknowledges the owner's delivery of this message. All senders may use `~.in.>`.
//!
//! At a site, each name below `$JS.` gets the site's form.
//!
//! An answer is `stored`, `duplicate`, `ok`, a status, the number of an error, `silent`, or `refused` by the client's
//! own broker.

use std::fmt;

/// One message.
pub(super) struct Cell {
    pub(super) subject: &'static str,
    pub(super) headers: &'static [&'static str],
    pub(super) body: &'static str,
    pub(super) expected: [&'static str; 3],
}

impl Cell {
    /// Returns true if the cell needs the consumer `w` with its delivery.
    pub(super) fn needs_lease(&self) -> bool {
        self.subject.ends_with(".w") || self.headers.iter().chain([&self.subject]).any(|text| text.contains("<ack>"))
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {}", self.subject, self.headers, self.body)
    }
}

const fn publish(headers: &'static [&'static str], expected: [&'static str; 3]) -> Cell {
    Cell { subject: "~.in.x", headers, body: "", expected }
}

/// Returns a request. No grant covers it.
const fn request(
    subject: &'static str,
    headers: &'static [&'static str],
    body: &'static str,
    [owner, narrow]: [&'static str; 2],
) -> Cell {
    Cell { subject, headers, body, expected: [owner, narrow, "refused"] }
}

const fn secret_get(subject: &'static str, body: &'static str) -> Cell {
    request(subject, &[], body, ["ok", "403"])
}

const STORED: [&str; 3] = ["stored"; 3];
const OWNER_ONLY: [&str; 3] = ["stored", "403", "403"];
const UNSUPPORTED: [&str; 3] = ["10003"; 3];
const GET: &str = "$JS.API.STREAM.MSG.GET.#";
const DIRECT_GET: &str = "$JS.API.DIRECT.GET.#";
const CREATE_COPY: &str = "$JS.API.STREAM.CREATE.of#";
const EXPECTS_NONE: &str = "Nats-Expected-Last-Subject-Sequence: 0";
const BATCH: &str = "Nats-Batch-Id: 1";
const FIRST: &str = "Nats-Batch-Sequence: 1";
const COMMIT: &str = "Nats-Batch-Commit: 1";
const HOURLY: &str = "Nats-Schedule: @every 1h";

pub(super) const CELLS: &[Cell] = &[
    // Ids. The owner uses `next` afterwards.
    publish(&["Nats-Msg-Id: secret"], ["duplicate", "stored", "stored"]),
    publish(&["Nats-Msg-Id: next"], STORED),
    publish(&["Nats-Expected-Last-Msg-Id: secret"], ["stored", "10070", "10070"]),
    // Conditions.
    publish(&["Nats-Expected-Stream: #", "Nats-Expected-Last-Sequence: 1", EXPECTS_NONE], STORED),
    publish(&["Nats-Expected-Last-Sequence: 7"], ["10071"; 3]),
    publish(&["Glocal-Expected-Site: elsewhere"], ["10060"; 3]),
    publish(&[EXPECTS_NONE, "Nats-Expected-Last-Subject-Sequence-Subject: ~.in.*"], STORED),
    publish(&[EXPECTS_NONE, "Nats-Expected-Last-Subject-Sequence-Subject: ~.secret"], ["10071", "403", "403"]),
    publish(&[EXPECTS_NONE, "Nats-Expected-Last-Subject-Sequence-Subject: *.*.secret"], ["10071", "403", "403"]),
    // Deletions.
    publish(&["Nats-Rollup: all"], OWNER_ONLY),
    publish(&["Nats-Rollup: sub", "Nats-TTL: 1h", "Nats-Marker-Reason: MaxAge"], STORED),
    // Schedules.
    publish(&[HOURLY, "Nats-Schedule-Target: ~.in.y", "Nats-Schedule-TTL: 1h"], ["stored", "stored", "403"]),
    publish(&[HOURLY, "Nats-Schedule-Target: ~.secret"], OWNER_ONLY),
    publish(&["Nats-Schedule: @daily", "Nats-Schedule-Target: ~.secret", "Nats-Schedule-Time-Zone: UTC"], OWNER_ONLY),
    publish(&[HOURLY, "Nats-Schedule-Target: T.tenantA.live.~.secret"], ["10190"; 3]),
    publish(&[HOURLY, "Nats-Schedule-Target: elsewhere"], ["10190", "403", "403"]),
    publish(&["Nats-Schedule-Next: purge", "Nats-Scheduler: ~.secret"], ["10212", "403", "403"]),
    // Jobs and dead letters.
    publish(&["Glocal-Acks: <ack>"], OWNER_ONLY),
    publish(&["Glocal-Dead-Subject: ~.secret"], OWNER_ONLY),
    request("<ack>", &["Glocal-Tell: stale"], "+ACK", ["ok", "silent"]),
    request("$JS.API.CONSUMER.MSG.NEXT.#.w", &["Glocal-Window: 1"], r#"{"no_wait":true}"#, ["404", "403"]),
    request("$JS.API.CONSUMER.MSG.NEXT.#.w", &["Glocal-Forward-Note: none"], r#"{"no_wait":true}"#, ["404", "403"]),
    // A batch gives its messages no further right.
    publish(&[BATCH, FIRST, COMMIT], ["stored", "stored", "403"]),
    publish(&[BATCH, FIRST, COMMIT, "Nats-Rollup: all"], OWNER_ONLY),
    publish(&[BATCH, FIRST, COMMIT, "Glocal-Acks: <ack>"], OWNER_ONLY),
    publish(
        &[BATCH, FIRST, COMMIT, EXPECTS_NONE, "Nats-Expected-Last-Subject-Sequence-Subject: ~.secret"],
        ["10071", "403", "403"],
    ),
    publish(&["Nats-Incr: +1"], ["10168"; 3]),
    // A feature that Glocal lacks, and a header that would make readers publish.
    publish(&["Nats-Required-Api-Level: 1"], UNSUPPORTED),
    publish(&["Nats-Consumer-Stalled: $JS.API.STREAM.DELETE.#"], UNSUPPORTED),
    // Headers of other messages and of answers. In a publish they have no effect.
    publish(INERT, STORED),
    // Requests with subjects in their body.
    request("$JS.API.STREAM.UPDATE.#", &["Glocal-Merge: true"], r#"{"subjects":["~.in.>"]}"#, ["ok", "403"]),
    secret_get(GET, r#"{"last_by_subj":"~.secret"}"#),
    secret_get(GET, r#"{"next_by_subj":"*.*.secret","seq":1}"#),
    secret_get(GET, r#"{"next_by_subj":"~.secret","start_time":"2001-01-01T00:00:00Z"}"#),
    secret_get("$JS.API.DIRECT.GET.#.~.secret", ""),
    secret_get(DIRECT_GET, r#"{"next_by_subj":"~.secret","batch":2}"#),
    secret_get(DIRECT_GET, r#"{"multi_last":["~.in.x","~.secret"]}"#),
    secret_get("$JS.API.STREAM.INFO.#", r#"{"subjects_filter":"~.secret","offset":1}"#),
    secret_get("$JS.API.STREAM.SCHEDULES.#", r#"{"filter":"~.secret"}"#),
    request(GET, &[], r#"{"last_by_subj":"~.in.x"}"#, ["10037"; 2]),
    // Copies. Their creator must be allowed to read what they take, and to write what they store.
    secret_get(CREATE_COPY, r##"{"name":"of#","sources":[{"name":"#"}]}"##),
    secret_get(CREATE_COPY, r##"{"name":"of#","mirror":{"name":"#","filter_subject":"~.secret"}}"##),
    secret_get(CREATE_COPY, r##"{"name":"of#","sources":[{"name":"#","domain":"*","filter_subject":"~.*"}]}"##),
    secret_get(
        CREATE_COPY,
        r##"{"name":"of#","mirror":{"name":"#","subject_transforms":[{"src":"~.secret","dest":"~.in.x"}]}}"##,
    ),
    secret_get(
        CREATE_COPY,
        r##"{"name":"of#","mirror":{"name":"#","subject_transforms":[{"src":"~.in.x","dest":"~.secret"}]}}"##,
    ),
    request(CREATE_COPY, &[], r##"{"name":"of#","sources":[{"name":"#","filter_subject":"~.in.>"}]}"##, ["ok"; 2]),
    // The same holds for the agent that sets `republish` or `subject_transform`.
    request(
        "$JS.API.STREAM.UPDATE.#",
        &["Glocal-Merge: true"],
        r#"{"republish":{"src":"~.secret","dest":"tenantA.out.in.x"}}"#,
        ["ok", "403"],
    ),
    secret_get(
        CREATE_COPY,
        r##"{"name":"of#","subjects":["tenantA.of#.in.x"],"republish":{"src":"tenantA.of#.in.x","dest":"~.secret"}}"##,
    ),
    secret_get(
        CREATE_COPY,
        r##"{"name":"of#","subjects":["tenantA.of#.secret"],"subject_transform":{"src":"*.*.secret","dest":"~.in.x"}}"##,
    ),
    // Names that only stores write.
    request("$JS.API.GLOCAL.COPY.#", &[], "", ["refused"; 2]),
    request("$JS.FC.COPY.1", &[], "", ["refused"; 2]),
    // Names that only the client's broker writes.
    request("$JS.FC.CREDIT", &[], "9999999", ["refused"; 2]),
    request("$JS.FC.LISTEN", &["Glocal-Window: 9999999"], "", ["refused"; 2]),
];

const INERT: &[&str] = &[
    "Glocal-Changes: make",
    "Glocal-Class: ctrl",
    "Glocal-Forward-Note: refused 23503",
    "Glocal-Header: Nats-Rollup: all",
    "Glocal-Headers-Dropped: true",
    "Glocal-Keys: all",
    "Glocal-Merge: true",
    "Glocal-Mqtt-Content-Type: text/plain",
    "Glocal-Mqtt-Correlation: 1",
    "Glocal-Mqtt-Expiry: 1",
    "Glocal-Mqtt-Known-Shares: 1",
    "Glocal-Mqtt-Payload-Format: 1",
    "Glocal-Mqtt-Qos: 2",
    "Glocal-Mqtt-Queued: a1.1",
    "Glocal-Mqtt-Response: $JS.API.STREAM.DELETE.#",
    "Glocal-Mqtt-Retain: 1",
    "Glocal-Mqtt-Share: 1",
    "Glocal-Mqtt-Writer: 1 1 1 1",
    "Glocal-Origin: forged",
    "Glocal-Path: forged",
    "Glocal-Sender: forged",
    "Glocal-Tell: stale",
    "Glocal-Unanswered: true",
    "Glocal-Unreachable: 1",
    "Glocal-Window: 1",
    "Glocal-Dead-Stream: forged",
    "Glocal-Dead-Consumer: forged",
    "Glocal-Dead-Sequence: 1",
    "Glocal-Dead-Deliveries: 1",
    "Glocal-Dead-Reason: forged",
    "Glocal-Dead-Redrive: denied",
    "Glocal-Dead-Sender: forged",
    "Nats-Stream: forged",
    "Nats-Stream-Source: forged",
    "Nats-Subject: forged",
    "Nats-Sequence: forged",
    "Nats-Time-Stamp: forged",
    "Nats-Num-Pending: forged",
    "Nats-Last-Sequence: forged",
    "Nats-UpTo-Sequence: 1",
    "Nats-Last-Consumer: 1",
    "Nats-Last-Stream: 1",
    "Nats-Msg-Size: 1",
    "Nats-Counter-Sources: {}",
    "Nats-Pin-Id: forged",
    "Nats-Wrong-Pin-Id: forged",
    "Nats-Pending-Messages: 1",
    "Nats-Pending-Bytes: 1",
];
