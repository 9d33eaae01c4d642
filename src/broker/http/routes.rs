//! The table of all routes of the HTTP API, and the lookup of a request's route in it.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::answer::{self, JSON, Outcome};
use crate::call::Call;
use crate::handlers::{buckets, keys, messages, objects, plain, publish, streams, work};
use crate::openapi;
use crate::route::RequestBody::{self, Settings};
use crate::route::ResponseBody::{self, Many, One};
use crate::route::{CARRIER, Route};
use crate::target::match_path;

const PUBLISH_HEADERS: &[(&str, &str)] = &[
    ("Nats-Msg-Id", "A message with the same id is stored only once. All other `Nats-*` headers pass, too."),
    (
        "Glocal-Acks",
        "Up to 64 `ack` texts of deliveries. They are acknowledged in the same commit, or nothing is stored.",
    ),
    CARRIER,
];
const IF_MATCH: (&str, &str) = ("If-Match", "`ETag`s of which it must have one. With `*`, it must exist.");
const CHANGE_HEADERS: &[(&str, &str)] =
    &[IF_MATCH, ("If-None-Match", "`ETag`s that it must not have. With `*`, it must not exist.")];
const READ_HEADERS: &[(&str, &str)] = &[
    IF_MATCH,
    ("If-None-Match", "`ETag`s that the client has."),
    ("Range", "One range, such as `bytes=1000-`."),
    ("If-Range", "`ETag` to which the range refers. With another one, the answer has all bytes."),
];
const READ_RESPONSES: &[(u16, ResponseBody)] =
    &[(200, ResponseBody::Bytes), (206, ResponseBody::Bytes), (304, ResponseBody::Nothing)];

/// Builds a route that has no request body and responds with `Done`. The route's id is the name of its handler.
macro_rules! route {
    ($method:ident $path:literal, $module:ident::$handler:ident, $summary:literal) => {
        Route {
            id: stringify!($handler),
            method: stringify!($method),
            path: $path,
            summary: $summary,
            query: &[],
            headers: &[],
            takes: RequestBody::Nothing,
            gives: &[(200, One("Done"))],
            handler: |call| Box::pin($module::$handler(call)),
        }
    };
}

/// All routes. The routes that workers use come first, because the search is linear.
#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = &[
    route!(POST "/publish/{subject}", publish::publish, "Stores one message")
        .headers(PUBLISH_HEADERS).takes(RequestBody::Payload).gives(&[(200, One("Stored"))]),
    route!(POST "/acks", work::acknowledge, "Answers deliveries")
        .takes(RequestBody::Acknowledgements).gives(&[(200, Many("AckResult"))]),
    route!(POST "/streams/{stream}/consumers/{consumer}/next", work::next, "Pulls messages")
        .query(&[work::BATCH, work::WAIT]).gives(&[(200, Many("Delivery")), (204, ResponseBody::Nothing)]),
    route!(POST "/publish", publish::publish_list, "Stores a list of messages, with a result for each")
        .query(&[publish::ATOMIC]).takes(RequestBody::Messages).gives(&[(200, Many("PublishResult"))]),

    route!(GET "/streams", streams::list_streams, "Lists the streams")
        .query(&[streams::OFFSET]).gives(&[(200, One("Page"))]),
    route!(PUT "/streams/{stream}", streams::create_stream, "Creates a stream, unless it exists with these settings")
        .takes(Settings("StreamConfig")).gives(&[(200, One("StreamInfo"))]),
    route!(PATCH "/streams/{stream}", streams::change_stream, "Changes the given settings of a stream")
        .takes(Settings("StreamConfig")).gives(&[(200, One("StreamInfo"))]),
    route!(GET "/streams/{stream}", streams::describe_stream, "Describes a stream")
        .gives(&[(200, One("StreamInfo"))]),
    route!(DELETE "/streams/{stream}", streams::delete_stream, "Deletes a stream"),
    route!(POST "/streams/{stream}/purge", streams::purge_stream, "Deletes messages")
        .takes(Settings("Purge")),
    route!(POST "/streams/{stream}/redrive", streams::redrive_stream, "Moves dead letters back to their subjects"),
    route!(GET "/streams/{stream}/messages", messages::list_messages, "Reads messages without a consumer")
        .query(&[messages::FROM, messages::SUBJECT, messages::BATCH]).gives(&[(200, Many("StoredMessage"))]),
    route!(GET "/streams/{stream}/messages/{seq}", messages::get_message, "Reads one message")
        .gives(&[(200, One("StoredMessage"))]),
    route!(DELETE "/streams/{stream}/messages/{seq}", messages::delete_message, "Deletes one message"),

    route!(GET "/streams/{stream}/consumers", streams::list_consumers, "Lists the consumers")
        .query(&[streams::OFFSET]).gives(&[(200, One("Page"))]),
    route!(PUT "/streams/{stream}/consumers/{consumer}", streams::create_consumer,
        "Creates a consumer, unless it exists with these settings")
        .takes(Settings("ConsumerConfig")).gives(&[(200, One("ConsumerInfo"))]),
    route!(PATCH "/streams/{stream}/consumers/{consumer}", streams::change_consumer,
        "Changes the given settings of a consumer")
        .takes(Settings("ConsumerConfig")).gives(&[(200, One("ConsumerInfo"))]),
    route!(GET "/streams/{stream}/consumers/{consumer}", streams::describe_consumer, "Describes a consumer")
        .gives(&[(200, One("ConsumerInfo"))]),
    route!(DELETE "/streams/{stream}/consumers/{consumer}", streams::delete_consumer, "Deletes a consumer"),
    route!(POST "/streams/{stream}/consumers/{consumer}/seek", streams::seek_consumer, "Moves a consumer")
        .takes(Settings("Seek")).gives(&[(200, One("ConsumerInfo"))]),
    route!(POST "/streams/{stream}/consumers/{consumer}/pause", streams::pause_consumer, "Pauses or resumes a consumer")
        .takes(Settings("Pause")),
    route!(GET "/streams/{stream}/consumers/{consumer}/dead", streams::list_dead,
        "Lists the dead messages that have stayed in the stream")
        .query(&[streams::OFFSET]).gives(&[(200, One("Page"))]),
    route!(POST "/streams/{stream}/consumers/{consumer}/redrive", streams::redrive_consumer,
        "Delivers the dead messages again that have stayed in the stream"),

    route!(PUT "/kv/{bucket}", buckets::create_key_bucket, "Creates a key-value bucket")
        .takes(Settings("BucketSettings")).gives(&[(200, One("Bucket"))]),
    route!(GET "/kv/{bucket}", buckets::list_keys, "Lists the keys")
        .query(&[buckets::FILTER]).gives(&[(200, Many("Name"))]),
    route!(DELETE "/kv/{bucket}", buckets::delete_key_bucket, "Deletes a key-value bucket"),
    route!(PUT "/kv/{bucket}/{key}", keys::put_key, "Sets a value")
        .headers(CHANGE_HEADERS).query(&[keys::TTL]).takes(RequestBody::Payload).gives(&[(200, One("Revision"))]),
    route!(GET "/kv/{bucket}/{key}", keys::get_key, "Reads a value, whose `ETag` begins with its revision")
        .headers(READ_HEADERS).gives(READ_RESPONSES),
    route!(DELETE "/kv/{bucket}/{key}", keys::delete_key, "Deletes a key")
        .headers(CHANGE_HEADERS).query(&[keys::PURGE]).gives(&[(200, One("Revision"))]),

    route!(PUT "/objects/{bucket}", buckets::create_object_bucket, "Creates a bucket of objects")
        .takes(Settings("BucketSettings")).gives(&[(200, One("Bucket"))]),
    route!(GET "/objects/{bucket}", buckets::list_objects, "Lists the names of the objects")
        .gives(&[(200, Many("Name"))]),
    route!(DELETE "/objects/{bucket}", buckets::delete_object_bucket, "Deletes a bucket of objects"),
    route!(PUT "/objects/{bucket}/{name}", objects::put_object, "Stores an object")
        .headers(CHANGE_HEADERS).takes(RequestBody::Contents).gives(&[(200, One("StoredObject"))]),
    route!(GET "/objects/{bucket}/{name}", objects::get_object, "Reads an object, whose `ETag` is its SHA-256")
        .headers(READ_HEADERS).gives(READ_RESPONSES),
    route!(DELETE "/objects/{bucket}/{name}", objects::delete_object, "Deletes an object")
        .headers(CHANGE_HEADERS),

    route!(POST "/send/{subject}", plain::send, "Publishes a message without waiting for a stream")
        .headers(&[CARRIER]).query(&[plain::CLASS]).takes(RequestBody::Payload).gives(&[(204, ResponseBody::Nothing)]),
    route!(POST "/request/{subject}", plain::request, "Sends a request, and returns the first reply")
        .headers(&[CARRIER]).query(&[plain::CLASS]).takes(RequestBody::Payload).gives(&[(200, ResponseBody::Bytes)]),
    route!(GET "/subscribe/{filter}", plain::subscribe, "Sends each matching message as an event with the schema Event")
        .query(&[plain::QUEUE]).gives(&[(200, ResponseBody::Events)]),

    route!(GET "/usage", streams::usage, "Compares the tenant with its quotas")
        .gives(&[(200, One("Usage"))]),
    route!(GET "/metrics", streams::metrics, "Lists the backlog of each stream and consumer")
        .query(&[streams::OFFSET]).gives(&[(200, One("Page"))]),
    route!(GET "/openapi.json", self::openapi_document, "Describes all routes")
        .gives(&[(200, One("Document"))]),
];

/// Returns the route of a request, and its path parameters, which are still percent-encoded.
pub(crate) fn find<'p>(method: &str, path: &'p str) -> Option<(&'static Route, Vec<(&'static str, &'p str)>)> {
    let path = path.strip_prefix(openapi::BASE)?;
    let method = if method == "HEAD" { "GET" } else { method };
    ROUTES.iter().filter(|route| route.method == method).find_map(|route| Some((route, match_path(route.path, path)?)))
}

/// Returns the methods that a path supports.
pub(crate) fn methods(path: &str) -> Vec<&'static str> {
    let Some(path) = path.strip_prefix(openapi::BASE) else { return Vec::new() };
    ROUTES.iter().filter(|route| match_path(route.path, path).is_some()).flat_map(Route::methods).collect()
}

async fn openapi_document(call: Call) -> Outcome {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| openapi::document(ROUTES).to_string().into());
    Ok(answer::buffered(&call.session.memory, JSON, DOCUMENT.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_is_found_under_its_own_path() {
        for route in ROUTES {
            let path = format!("/v1{}", route.path);
            assert_eq!(find(route.method, &path).unwrap().0.id, route.id);
        }
        assert_eq!(methods("/v1/streams/a"), ["PUT", "PATCH", "GET", "HEAD", "DELETE"]);
        assert!(methods("/v1streams").is_empty() && methods("/streams").is_empty());
    }

    #[test]
    fn the_document_has_each_schema_that_it_names() {
        let document = openapi::document(ROUTES);
        let text = document.to_string();
        let references: Vec<_> = text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(references.len() > ROUTES.len());
        for pointer in references {
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
