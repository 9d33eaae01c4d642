//! Removes the tombstones (*markers*) that deleted keys and objects leave for watchers. Markers count towards the size
//! of their bucket.

use std::time::Duration;

use serde_json::json;

use super::reader::Reader;
use super::{Bucket, BucketError};
use crate::stored::StoredMessage;

impl Bucket {
    /// Removes the markers among a reader's messages that are at least `older_than` old, each with the earlier messages
    /// of its subject. Returns their number.
    pub(super) async fn remove_markers(
        &self,
        mut reader: Reader,
        older_than: Duration,
        is_marker: impl Fn(&StoredMessage) -> bool,
    ) -> Result<u64, BucketError> {
        let mut removed = 0;
        while let Some(message) = reader.next_stored().await? {
            if is_marker(&message) && message.time.elapsed().unwrap_or_default() >= older_than {
                // Purge only up to the marker, so that a value stored concurrently survives.
                let up_to_marker = json!({ "filter": message.subject, "seq": message.seq.saturating_add(1) });
                let response = self.api_with_retries("STREAM.PURGE", up_to_marker).await?;
                if response.get("purged").is_some_and(|purged| *purged != 0) {
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }
}
