//! Finds the sequence number of a damaged message in a stream, because the broker's error does not contain it.

use anyhow::anyhow;
use glocal_client::StreamError;
use glocal_core::text::shell_word;
use serde_json::{Value, json};

use crate::shared::streams::home::{Home, at, is_damage, number};
use crate::shared::terminal::failure::with_hint;

/// Adds a hint to an error of the request `STREAM.MSG.GET` with the body `which`. If a message is damaged, the error
/// includes its sequence number.
pub(super) async fn advised(home: &Home, stream: &str, which: &Value, error: StreamError) -> anyhow::Error {
    let found = if is_damage(&error) { Box::pin(locate(home, stream, which)).await } else { None };
    let Some(seq) = found else { return home.advised(stream, error) };
    let hint = format!(
        "--from {} skips the message, and 'glocal stream delete {} --message {seq}' removes it; the operator finds \
         the cause with 'glocal stream check'",
        seq.saturating_add(1),
        shell_word(stream)
    );
    with_hint(anyhow!("message {seq} of stream {stream} is damaged"), hint)
}

/// Returns the sequence of a damaged message that `which` selects.
async fn locate(home: &Home, stream: &str, which: &Value) -> Option<u64> {
    let request = format!("STREAM.MSG.GET.{stream}");
    let error_of = async |which| home.streams.api(&request, with_byte_offset(which, 0)).await.err();
    let from = number(which, "/seq").max(1);
    let is_damaged = async |seq: u64| error_of(json!({ "seq": seq })).await.is_some_and(|error| is_damage(&error));
    // For a filter, search for the last sequence from which the request still reaches the selected message.
    let seq = if let Some(filter) = at(which, "/last_by_subj").as_str() {
        let has_next = async |seq| {
            error_of(json!({ "seq": seq, "next_by_subj": filter })).await.is_none_or(|error| is_damage(&error))
        };
        last_where(from, has_next).await
    } else if let Some(filter) = at(which, "/next_by_subj").as_str() {
        let meets_damage = async |seq| {
            error_of(json!({ "seq": seq, "next_by_subj": filter })).await.is_some_and(|error| is_damage(&error))
        };
        last_where(from, meets_damage).await
    } else {
        from
    };
    if is_damaged(seq).await { Some(seq) } else { None }
}

/// Changes a request so that it returns the message from this byte offset of its headers and payload onwards.
fn with_byte_offset(mut which: Value, byte: usize) -> Value {
    if let Some(keys) = which.as_object_mut() {
        keys.insert("glocal_from_byte".to_owned(), byte.into());
    }
    which
}

/// Returns a number of at least `first` for which `holds` is true, while it is false for the next number. `holds` must
/// be true for `first`. The search is exponential, because deleted messages can leave long gaps.
async fn last_where(first: u64, holds: impl AsyncFn(u64) -> bool) -> u64 {
    let mut last = first;
    let mut step = 1;
    while let Some(next) = last.checked_add(step)
        && holds(next).await
    {
        last = next;
        step = step.saturating_mul(2);
    }
    while step > 1 {
        step /= 2;
        let middle = last.saturating_add(step);
        if holds(middle).await {
            last = middle;
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_search_finds_the_end_of_any_run() {
        for end in (3..40).chain([1 << 40]) {
            assert_eq!(last_where(3, async |number| number <= end).await, end);
        }
    }
}
