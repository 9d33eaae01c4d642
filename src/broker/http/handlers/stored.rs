//! The steps that HTTP reads of keys and of objects share: conditional requests, byte ranges, and the response headers
//! that describe the contents.

use std::ops::Range;

use hyper::StatusCode;
use hyper::header::{ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG};

use crate::answer::{self, BYTES, HttpResponse};
use crate::call::Call;
use crate::conditions::ResourceState;
use crate::failure::Failure;
use crate::range::{self, ByteSelection};

/// Metadata of a key's value or of an object.
pub(super) struct Stored {
    pub(super) tag: String,
    pub(super) size: u64,
    pub(super) encoding: Option<String>,
}

/// How to respond to a read.
pub(super) enum Plan {
    /// The response is complete, because it needs none of the contents.
    Ready(HttpResponse),
    /// The response must carry this byte range, or the whole contents if the range is `None`.
    Send(Option<Range<u64>>),
}

impl Stored {
    /// Evaluates the request's conditions, method and range, and decides which bytes to send.
    pub(super) fn plan(&self, call: &Call) -> Result<Plan, Failure> {
        if !call.conditions.is_modified(ResourceState::Tagged(&self.tag))? {
            return Ok(Plan::Ready(tagged(answer::empty(StatusCode::NOT_MODIFIED), &self.tag)));
        }
        if call.is_head {
            let answer = answer::with_header(answer::empty(StatusCode::OK), CONTENT_TYPE, BYTES);
            return Ok(Plan::Ready(self.describe(answer, None)));
        }
        Ok(match range::select_bytes(&call.headers, self.size, &self.tag) {
            ByteSelection::All => Plan::Send(None),
            ByteSelection::Part(range) => Plan::Send(Some(range)),
            ByteSelection::Beyond => {
                let failure = Failure::new(416, format!("the range has none of the {} bytes", self.size));
                let answer = answer::failed(&call.session.memory, failure);
                Plan::Ready(answer::with_header(answer, CONTENT_RANGE, &format!("bytes */{}", self.size)))
            }
        })
    }

    /// Adds the headers that describe the contents to a response. With a `range`, the status becomes 206.
    pub(super) fn describe(&self, answer: HttpResponse, range: Option<Range<u64>>) -> HttpResponse {
        let mut answer = answer::with_header(tagged(answer, &self.tag), ACCEPT_RANGES, "bytes");
        if let Some(encoding) = &self.encoding {
            answer = answer::with_header(answer, CONTENT_ENCODING, encoding);
        }
        let Some(Range { start, end }) = range else {
            return answer::with_header(answer, CONTENT_LENGTH, &self.size.to_string());
        };
        *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        let answer = answer::with_header(answer, CONTENT_RANGE, &format!("bytes {start}-{}/{}", end - 1, self.size));
        answer::with_header(answer, CONTENT_LENGTH, &(end - start).to_string())
    }
}

/// Adds the header `ETag` to a response.
pub(super) fn tagged(answer: HttpResponse, tag: &str) -> HttpResponse {
    answer::with_header(answer, ETAG, &format!("\"{tag}\""))
}
