//! Lists the keys or object names in a bucket one by one, so that a bucket of any size needs only the memory of one
//! batch.

use super::reader::Reader;
use super::{BucketError, Change, Entry, ObjectInfo};

/// Lists keys or object names, in the order of their last change. An entry that changes during the listing can appear
/// again.
#[derive(Debug)]
pub struct Names {
    pub(super) reader: Reader,
    pub(super) source: NameSource,
}

#[derive(Debug)]
pub(super) enum NameSource {
    /// Lists the keys of a key-value bucket.
    Keys {
        /// Prefix of the keys' subjects.
        prefix: String,
    },
    /// Lists the object names of an object bucket.
    Objects { bucket: String },
}

impl Names {
    /// Returns the next name, or `None` after the last one. It must not be called again after that.
    ///
    /// # Errors
    /// The error of a request, or of an outage that lasts more than a minute.
    pub async fn next(&mut self) -> Result<Option<String>, BucketError> {
        while let Some(message) = self.reader.next_stored().await? {
            let name = match &self.source {
                NameSource::Keys { prefix } => {
                    let entry = Entry::new(message, prefix);
                    if entry.change == Change::Put { Some(entry.key) } else { None }
                }
                NameSource::Objects { bucket } => match ObjectInfo::read(bucket, &message) {
                    Ok(object) => object.map(|object| object.meta.name),
                    // List a damaged object too, because its owner needs the name to delete it.
                    Err(BucketError::Damaged { name, .. }) => Some(name),
                    Err(error) => return Err(error),
                },
            };
            if name.is_some() {
                return Ok(name);
            }
        }
        Ok(None)
    }
}
