//! Exports the messages of one stream. It asks for each by its sequence, so it needs no consumer, and takes no job from a queue.

use std::fs::OpenOptions;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use glocal_client::{StoredMessage, StreamInfo};
use glocal_core::jetstream::ErrorKind;
use glocal_files::SECRET;
use serde_json::{Value, json};

use super::layout::{Consumer, Description, Layout};
use super::line::Lines;
use super::progress;
use crate::message::object;
use crate::output::complain;
use crate::stream::{Home, origin_fact, show_time};

/// Number of requests at a time, which hides the round trips. Large messages need fewer.
const WINDOW: u64 = 64;
const WINDOW_BYTES: u64 = 2 * 1024 * 1024;
/// Number of times that the export goes on with messages that have come meanwhile. In a bucket, they replace earlier ones.
const ROUNDS: usize = 3;

fn part(info: &StreamInfo, key: &str) -> Value {
    info.json().get(key).cloned().unwrap_or_default()
}

/// Returns the number of messages, if an earlier run has exported all of this stream.
pub(super) fn finished(layout: &Layout, info: &StreamInfo) -> anyhow::Result<Option<u64>> {
    let Some(earlier) = layout.description(&info.config.name)? else { return Ok(None) };
    let is_same =
        earlier.config.get("name") == part(info, "config").get("name") && part(info, "created") == *earlier.created;
    ensure!(is_same, "the directory has another stream with this name; export it into a new one");
    Ok(earlier.count)
}

/// Writes the description of an unfinished export. Consumers have their positions from before the first message, so none skips one.
pub(super) async fn describe(home: &Home, layout: &Layout, info: &StreamInfo) -> anyhow::Result<Description> {
    let name = &info.config.name;
    if let Some(earlier) = layout.description(name)? {
        return Ok(earlier);
    }
    let consumers = home.repeat(name, || home.streams.list_consumers(name)).await?;
    let consumer = |json: &Value| {
        // The consumers of other stores' copies, and those that end by themselves, belong to this fabric.
        let config =
            json.get("config").filter(|config| config.get("durable_name").is_some() && json.get("copy").is_none())?;
        Some(Consumer { config: config.clone(), next_seq: json.pointer("/ack_floor/stream_seq")?.as_u64()? + 1 })
    };
    let description = Description {
        config: part(info, "config"),
        created: part(info, "created").as_str().unwrap_or_default().to_owned(),
        state: part(info, "state"),
        consumers: consumers.iter().filter_map(|info| consumer(info.json())).collect(),
        count: None,
    };
    layout.write_description(name, &description)?;
    Ok(description)
}

/// Returns the number of messages in the file.
pub(super) async fn export(home: &Home, layout: &Layout, description: &mut Description) -> anyhow::Result<u64> {
    let name = description.config.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    let path = layout.path(&name, ".jsonl");
    let of_file = || format!("cannot write '{}'", path.display());
    let (mut file, mut count, mut last_seq) = resume(&path).with_context(of_file)?;
    for round in 0..=ROUNDS {
        let info = home.repeat(&name, || home.streams.stream_info(&name)).await?;
        let end = info.state.last_seq;
        ensure!(last_seq <= end, "the stream has gone back since the first attempt; export it into a new directory");
        description.state = part(&info, "state");
        if last_seq == end {
            break;
        }
        if round == ROUNDS {
            complain("warning", &format!("{name} is still written to, so the export ends at message {last_seq}"));
            break;
        }
        let before = info.state.first_seq.saturating_sub(1);
        let bar = progress(&name, end.saturating_sub(before));
        let mut window = 1;
        while last_seq < end {
            let messages;
            (messages, last_seq) = read_after(home, &name, last_seq, window, end).await?;
            // A sparse stream gets small windows.
            let largest = messages.iter().map(|message| message.payload.len() as u64).max().unwrap_or(0);
            window = (2 * messages.len() as u64).min(WINDOW_BYTES / largest.max(1)).clamp(1, WINDOW);
            for message in messages {
                writeln!(file, "{}", line_of(home, &name, message).await?).with_context(of_file)?;
                count += 1;
            }
            bar.set_position(last_seq.saturating_sub(before));
        }
    }
    file.flush().and_then(|()| file.get_ref().sync_all()).with_context(of_file)?;
    Ok(count)
}

/// Opens the file behind its last whole message. Returns it with the number of its messages, and the last sequence.
fn resume(path: &Path) -> anyhow::Result<(BufWriter<std::fs::File>, u64, u64)> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).mode(SECRET).open(path)?;
    let mut lines = Lines::open(path)?;
    while let Ok(Some(_)) = lines.next() {}
    file.set_len(lines.bytes)?;
    let mut last = [b'\n'];
    lines.bytes.checked_sub(1).map(|at| file.read_exact_at(&mut last, at)).transpose()?;
    if last != [b'\n'] {
        file.write_all(b"\n")?;
    }
    Ok((BufWriter::new(file), lines.count, lines.last_seq))
}

/// Returns the messages among the next `window` sequences, or the next one behind them, with the last sequence that this covers.
async fn read_after(
    home: &Home,
    stream: &str,
    after: u64,
    window: u64,
    end: u64,
) -> anyhow::Result<(Vec<StoredMessage>, u64)> {
    let last = end.min(after + window);
    let get = async |seq: u64| {
        // The last request also skips the deleted messages that follow.
        let which = if seq == last { json!({ "seq": seq, "next_by_subj": ">" }) } else { json!({ "seq": seq }) };
        let attempt = || async {
            match home.streams.message(stream, which.clone()).await {
                Err(error) if error.kind() == Some(ErrorKind::NoMessage) => Ok(None),
                result => result.map(Some),
            }
        };
        home.repeat(stream, attempt).await.with_context(|| format!("message {seq}"))
    };
    let found = try_join_all((after + 1..=last).map(get)).await?;
    let covered = found.last().and_then(Option::as_ref).map_or(end, |message| message.seq);
    Ok((found.into_iter().flatten().collect(), covered))
}

async fn line_of(home: &Home, stream: &str, message: StoredMessage) -> anyhow::Result<Value> {
    let StoredMessage { seq, subject, time, headers, payload, origin, .. } = message;
    let mut facts = vec![("seq", seq.into()), ("time", show_time(time).into()), origin_fact(&origin)];
    if headers.iter().any(|(name, value)| [name, value].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER))) {
        let request = format!("STREAM.MSG.GET.{stream}");
        let answer = home.ask(stream, &request, json!({ "seq": seq, "glocal_from_byte": 0 })).await?;
        facts.push(("headers_base64", answer.pointer("/message/hdrs").cloned().unwrap_or_default()));
    }
    Ok(object(&subject, &headers, &payload, facts))
}
