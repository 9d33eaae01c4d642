//! Exports the messages of one stream. The export requests each message by its sequence, so it needs no consumer and
//! removes no job from a work queue.

use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use glocal_client::{BatchSize, ErrorKind, StoredMessage};
use serde_json::json;

use super::info_field;
use crate::error::{ArchiveError, Result};
use crate::folder::OpenFile;
use crate::layout::{Files, List};
use crate::line::{Chunk, Line, Lines};
use crate::records::Description;
use crate::store::Store;

/// Maximum number of concurrent requests, which hide the round-trip time.
const WINDOW_MAX: u64 = 64;
/// Maximum estimated size of the responses to one window, in bytes. Large messages get a smaller window.
const WINDOW_BYTES_MAX: u64 = 2 * 1024 * 1024;
/// Time that the responses of one window should take. The store's other responses to this broker wait behind them.
const WINDOW_DURATION: Duration = Duration::from_secs(10);
/// Maximum number of passes over a stream. Each further pass exports the messages that were published during the
/// previous one. In a bucket, these messages replace earlier ones.
const PASSES_MAX: usize = 3;

/// Exports the messages, and returns their number in the file. `find` returns the location of a payload that another
/// file already contains.
pub(super) async fn export(
    store: &Store<'_>,
    files: &Files,
    name: &str,
    description: &mut Description,
    mut find: impl FnMut(&StoredMessage) -> Result<Option<Chunk>>,
) -> Result<u64> {
    let (OpenFile { file, path, .. }, mut count, mut last_seq) = resume(files)?;
    let mut file = BufWriter::new(file);
    for round in 0..=PASSES_MAX {
        let info = store.with_retries(name, || store.streams.stream_info(name)).await?;
        let end = info.state.last_seq;
        if last_seq > end {
            let cause = "the stream has gone back since the first attempt; export it into a new directory";
            return Err(ArchiveError::Conflict(cause.to_owned()));
        }
        description.state = info_field(&info, "state");
        if last_seq == end {
            break;
        }
        if round == PASSES_MAX {
            store.warn(&format!("{name} is still written to, so the export ends at message {last_seq}"));
            break;
        }
        let before = info.state.first_seq.saturating_sub(1);
        let mut window = 1;
        let mut batch_size = BatchSize::new(1, usize::MAX, WINDOW_DURATION);
        while last_seq < end {
            let asked_at = Instant::now();
            let messages;
            (messages, last_seq) = read_after(store, name, last_seq, window, end).await?;
            batch_size.note(messages.len(), asked_at.elapsed());
            window = next_window(&messages).min(batch_size.messages() as u64);
            for message in messages {
                let line = Line::new(&message, find(&message)?);
                let written = serde_json::to_writer(&mut file, &line).map_err(io::Error::from);
                written.and_then(|()| file.write_all(b"\n")).map_err(ArchiveError::writing(&path))?;
                count += 1;
            }
            store.host.progress(name, last_seq.saturating_sub(before), end.saturating_sub(before));
        }
    }
    file.flush().and_then(|()| file.get_ref().sync_all()).map_err(ArchiveError::writing(&path))?;
    Ok(count)
}

/// Returns the number of sequences to request after a window that has returned `messages`. The window at most doubles
/// their number, so a sparse stream gets small windows.
fn next_window(messages: &[StoredMessage]) -> u64 {
    let largest = messages.iter().map(|message| message.payload.len() as u64).max().unwrap_or(0);
    (2 * messages.len() as u64).min(WINDOW_BYTES_MAX / largest.max(1)).clamp(1, WINDOW_MAX)
}

/// Opens the message file for appending, and truncates it after its last complete message. Returns the file, the number
/// of its messages, and the last sequence.
fn resume(files: &Files) -> Result<(OpenFile, u64, u64)> {
    let mut list = files.append(List::Messages)?;
    let mut lines = Lines::new(files.read(List::Messages)?);
    while let Ok(Some(_)) = lines.next_message() {}
    let mut truncate = || {
        list.file.set_len(lines.last_message_end)?;
        // The last complete line may lack its newline.
        let mut last = [b'\n'];
        if let Some(offset) = lines.last_message_end.checked_sub(1) {
            list.file.read_exact_at(&mut last, offset)?;
        }
        if last == [b'\n'] { Ok(()) } else { list.file.write_all(b"\n") }
    };
    truncate().map_err(ArchiveError::writing(&lines.path))?;
    Ok((list, lines.count, lines.last_seq))
}

/// Reads the messages in the next `window` sequences. If the last sequence was deleted, also reads the next existing
/// message. Returns the messages and the last sequence covered.
async fn read_after(
    store: &Store<'_>,
    stream: &str,
    after: u64,
    window: u64,
    end: u64,
) -> Result<(Vec<StoredMessage>, u64)> {
    let last = end.min(after + window);
    let get = async |seq: u64| {
        // The last request also skips the deleted messages that follow.
        let which = if seq == last { json!({ "seq": seq, "next_by_subj": ">" }) } else { json!({ "seq": seq }) };
        let attempt = || async {
            match store.streams.message(stream, which.clone()).await {
                Err(error) if error.kind() == Some(ErrorKind::NoMessage) => Ok(None),
                result => result.map(Some),
            }
        };
        store.with_retries(&format!("message {seq}"), attempt).await
    };
    let found = try_join_all((after + 1..=last).map(get)).await?;
    let covered = found.last().and_then(Option::as_ref).map_or(end, |message| message.seq);
    Ok((found.into_iter().flatten().collect(), covered))
}
