//! The queue as a PostgreSQL table with `SKIP LOCKED`, leases and prepared statements.
//!
//! The publisher inserts all messages that are due in one transaction. A worker deletes its finished messages and
//! leases the next ones in one transaction and one round trip. It polls while the queue is empty. Every commit is
//! synchronous.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::{Buf as _, BufMut as _};
use tokio::task::JoinSet;

use super::Ledger;
use super::link::{Agent, Link};

/// Pause of a worker that has found nothing. Among 36 workers, one looks about every 1.4 ms.
const POLL_PAUSE: Duration = Duration::from_millis(50);
const TLS_REQUEST: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";
/// Protocol 3.0 and the session's settings. The statistics of a queue are always stale, so plans are tied to the index.
const STARTUP: &str = "\0\x03\0\0user\0postgres\0enable_seqscan\0off\0enable_bitmapscan\0off\0jit\0off\0\0";

/// Creates the queue, starts its workers, and returns the publisher's connection.
pub(super) async fn prepare(agent: &Agent, ledger: &Rc<Ledger>, workers: &mut JoinSet<Result<()>>) -> Result<Link> {
    let (unique, conflict) = if ledger.options.ids { ("UNIQUE", "ON CONFLICT DO NOTHING") } else { ("", "") };
    let table = format!(
        "CREATE TABLE jobs (id bigserial PRIMARY KEY, message_id text {unique}, subject text, payload text,
             visible timestamptz DEFAULT '-infinity', deliveries int DEFAULT 0) WITH (fillfactor = 50);
         PREPARE put (text[], text[], text[]) AS
             INSERT INTO jobs (message_id, subject, payload) SELECT * FROM unnest($1, $2, $3) {conflict}"
    );
    let statements = format!(
        "PREPARE finish (bigint[]) AS DELETE FROM jobs WHERE id = ANY ($1);
         PREPARE pull AS UPDATE jobs SET visible = now() + '30 s', deliveries = deliveries + 1 WHERE id = ANY (ARRAY(
             SELECT id FROM jobs WHERE visible <= now() ORDER BY id LIMIT {} FOR UPDATE SKIP LOCKED))
             RETURNING id || ' ' || payload",
        ledger.options.batch
    );
    let link = connect(agent, &table).await?;
    for _ in 0..ledger.options.workers {
        workers.spawn_local(work(connect(agent, &statements).await?, Rc::clone(ledger)));
    }
    Ok(link)
}

pub(super) async fn publish(link: &mut Link, ledger: &Ledger) -> Result<()> {
    let began = Instant::now();
    while let Some(due) = ledger.due(began).await? {
        let column = |value: &dyn Fn(usize) -> String| due.clone().map(value).collect::<Vec<_>>().join(",");
        let ids = if ledger.options.ids { column(&|number| number.to_string()) } else { String::new() };
        let subjects = column(&|number| format!("jobs.{}", number % ledger.options.subjects));
        let payloads = column(&|number| ledger.payload(number));
        query(link, &format!("EXECUTE put ('{{{ids}}}', '{{{subjects}}}', '{{{payloads}}}')")).await?;
        due.for_each(|number| ledger.stored(number));
    }
    Ok(())
}

/// Deletes the queue and returns the number of messages that it had.
pub(super) async fn remove(link: &mut Link) -> Result<u64> {
    let left = query(link, "SELECT count(*) FROM jobs").await?.concat().parse()?;
    query(link, "DROP TABLE jobs").await.map(|_| left)
}

async fn work(mut link: Link, ledger: Rc<Ledger>) -> Result<()> {
    let mut ids = Vec::new();
    let mut numbers = Vec::new();
    loop {
        let finish = if ids.is_empty() { String::new() } else { format!("EXECUTE finish ('{{{}}}');", ids.join(",")) };
        let rows = query(&mut link, &format!("{finish} EXECUTE pull")).await?;
        ids.clear();
        numbers.drain(..).for_each(|number| ledger.finish(number));
        for row in &rows {
            let (id, payload) = row.split_once(' ').context("a row without an id")?;
            ids.push(id.to_owned());
            numbers.push(ledger.delivered(payload.as_bytes())?);
        }
        if rows.is_empty() {
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

async fn connect(agent: &Agent, statements: &str) -> Result<Link> {
    let mut link = agent.connect(TLS_REQUEST, Some(b'S')).await?;
    request(&mut link, STARTUP).await?;
    query(&mut link, statements).await?;
    Ok(link)
}

/// Runs statements as one transaction and returns their rows, which must have one column.
async fn query(link: &mut Link, statements: &str) -> Result<Vec<String>> {
    link.output.put_u8(b'Q');
    request(link, &format!("{statements}\0")).await
}

/// Sends the length and body of a message, and reads up to `ReadyForQuery`.
async fn request(link: &mut Link, body: &str) -> Result<Vec<String>> {
    link.output.put_u32(u32::try_from(body.len() + 4)?);
    link.output.extend_from_slice(body.as_bytes());
    let mut rows = Vec::new();
    loop {
        let length = link.input.get(1..5).map(|mut length| length.get_u32() as usize + 1);
        let Some(length) = length.filter(|length| *length <= link.input.len()) else {
            link.exchange().await?;
            continue;
        };
        let message = link.input.split_to(length);
        match message[0] {
            // The value follows the kind, the length, the number of columns and its own length.
            b'D' => rows.push(str::from_utf8(&message[11..])?.to_owned()),
            b'E' => bail!("PostgreSQL: {}", String::from_utf8_lossy(&message[5..]).replace('\0', " ")),
            b'Z' => return Ok(rows),
            _ => {}
        }
    }
}
