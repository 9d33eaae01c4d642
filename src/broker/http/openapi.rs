//! Generates the OpenAPI document of the HTTP API. The paths come from the table of routes, and the schemas from the
//! types of the JSON bodies.

use serde_json::{Map, Value, json};
use utoipa::OpenApi;

use crate::answer::{BYTES, EVENTS, JSON};
use crate::limits::HTTP_BATCH_MAX;
use crate::route::{RequestBody, ResponseBody, Route};
use crate::shapes::{self, jetstream};
use crate::target::{Kind, Parameter};

/// Prefix of all paths.
pub(crate) const BASE: &str = "/v1";

/// Error statuses that the document lists for every route, with their descriptions.
const ERRORS: [(u16, &str); 18] = [
    (400, "The request is wrong."),
    (403, "The client or the origin may not do this."),
    (404, "The tenant has nothing of this name."),
    (405, "The path has other methods."),
    (408, "The body comes too slowly."),
    (409, "The name exists with other settings, or its state does not allow this."),
    (412, "A condition does not hold, a delivery is stale, or the message would miss its site. Nothing is stored."),
    (413, "The body is too large."),
    (415, "The route takes no `Content-Encoding`."),
    (416, "The range of a key or an object has none of its bytes."),
    (417, "`Expect` is not `100-continue`."),
    (429, "The tenant or the session is above its rate. Repeat the request after `Retry-After`."),
    (500, "Stored data is damaged."),
    (501, "`Transfer-Encoding` is not only `chunked`."),
    (502, "The answer does not come from a stream."),
    (
        503,
        "The home, the site or the service is out of reach, or a mirror is incomplete. Repeat the request after `Retry-After`.",
    ),
    (504, "No answer has come, so the outcome is unknown."),
    (507, "A quota, the stream or the disk is full."),
];

const DIGEST: (&str, &str) =
    ("Content-Digest", "`sha-256=:BASE64:` or `sha-512=:BASE64:` of the body. If it differs, nothing changes.");
const ENCODING: (&str, &str) = (
    "Content-Encoding",
    "Coding of the body, such as `gzip`. The bytes stay as they are, and readers get this header.",
);

/// Path parameters, each with its description and an example.
const PATH_PARAMETERS: [(&str, &str, &str); 8] = [
    ("stream", "Name of a stream.", "jobs"),
    ("consumer", "Name of a consumer.", "workers"),
    ("seq", "Sequence of a message.", "1"),
    ("bucket", "Name of a bucket.", "files"),
    ("key", "Words of ASCII letters, digits, `-`, `_`, `/` and `=`, with dots between them.", "log.level"),
    ("name", "Name of an object: any text.", "report.pdf"),
    ("subject", "Subject without wildcards.", "jobs.new"),
    ("filter", "Subject in which `*` is any token, and a last `>` the rest.", "jobs.*"),
];

#[derive(OpenApi)]
#[openapi(components(schemas(
    shapes::Refusal,
    shapes::NewMessage,
    shapes::Stored,
    shapes::PublishResult,
    shapes::Delivery,
    shapes::StoredMessage,
    shapes::Origin,
    shapes::Event,
    shapes::Ack,
    shapes::AckResult,
    shapes::Purge,
    shapes::Seek,
    shapes::Pause,
    shapes::BucketSettings,
    shapes::Bucket,
    shapes::Revision,
    shapes::StoredObject,
    shapes::Name,
    jetstream::StreamInfo,
    jetstream::ConsumerInfo,
    jetstream::Page,
    jetstream::Usage,
    jetstream::Done,
    jetstream::Document,
)))]
struct Schemas;

/// Returns the document for these routes.
pub(crate) fn document(routes: &[Route]) -> Value {
    let mut paths = Map::new();
    for route in routes {
        if let Value::Object(methods) = paths.entry(format!("{BASE}{}", route.path)).or_insert(json!({})) {
            methods.insert(route.method.to_lowercase(), operation(route));
            if route.method == "GET" {
                methods.insert("head".to_owned(), head_operation(route));
            }
        }
    }
    let error = |(status, text): (u16, &str)| {
        (
            status.to_string(),
            json!({ "description": text, "content": { JSON: { "schema": schema_reference("Refusal") } } }),
        )
    };
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Glocal",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Streams, buckets and messages of the tenant in the client's certificate.",
        },
        "security": [{ "certificate": [] }],
        "paths": paths,
        "components": {
            "schemas": Schemas::openapi().components.map(|components| components.schemas),
            "responses": ERRORS.into_iter().map(error).collect::<Map<_, _>>(),
            "securitySchemes": { "certificate": { "type": "mutualTLS" } },
        },
    })
}

fn operation(route: &Route) -> Value {
    let mut parameters = path_parameters(route);
    parameters.extend(route.parameters().map(query));
    parameters.extend(header_parameters(route));

    let successes = route.gives.iter().map(|(status, gives)| (status.to_string(), success(*gives)));
    let error = |(status, _)| (format!("{status}"), json!({ "$ref": format!("#/components/responses/{status}") }));
    let responses: Map<_, _> = successes.chain(ERRORS.into_iter().map(error)).collect();
    let members = [
        ("operationId", json!(route.id)),
        ("summary", json!(route.summary)),
        ("parameters", json!(parameters)),
        ("requestBody", request_body(route.takes)),
        ("responses", json!(responses)),
    ];
    members.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

fn path_parameters(route: &Route) -> Vec<Value> {
    let mut parameters = Vec::new();
    for (name, doc, example) in PATH_PARAMETERS {
        if route.path.contains(&format!("{{{name}}}")) {
            let schema = json!({ "type": "string", "minLength": 1 });
            parameters.push(json!({
                "name": name, "in": "path", "required": true, "description": doc, "schema": schema, "example": example
            }));
        }
    }
    parameters
}

/// Describes the route's own headers, and those that apply to its kind of body.
fn header_parameters(route: &Route) -> Vec<Value> {
    let body_headers: &[_] = match route.takes {
        RequestBody::Nothing => &[],
        RequestBody::Payload | RequestBody::Contents => &[DIGEST, ENCODING],
        _ => &[DIGEST],
    };
    let mut parameters = Vec::new();
    for (name, doc) in route.headers.iter().chain(body_headers) {
        parameters.push(json!({ "name": name, "in": "header", "description": doc, "schema": { "type": "string" } }));
    }
    parameters
}

/// Describes the `HEAD` operation of a `GET` route. `HEAD` supports no ranges, and its responses have no body.
fn head_operation(route: &Route) -> Value {
    let Value::Object(mut members) = operation(route) else { return Value::Null };
    let successes = route.gives.iter().map(|(status, _)| (*status, "Success."));
    // Only a request for a range can get 206 (Partial Content) or 416 (Range Not Satisfiable).
    let statuses = successes.chain(ERRORS).filter(|(status, _)| ![206, 416].contains(status));
    let responses = statuses.map(|(status, text)| (status.to_string(), json!({ "description": text })));
    members.insert("responses".to_owned(), Value::Object(responses.collect()));
    members.insert("operationId".to_owned(), json!(format!("head_{}", route.id)));
    members.insert("summary".to_owned(), json!("Answers as GET does, without the body"));
    if let Some(Value::Array(parameters)) = members.get_mut("parameters") {
        parameters.retain(|parameter| !parameter.get("name").is_some_and(|name| name == "Range" || name == "If-Range"));
    }
    members.into()
}

fn query(parameter: &Parameter) -> Value {
    let schema = match parameter.kind {
        Kind::Number { min, max, default } => {
            json!({ "type": "integer", "minimum": min, "maximum": max, "default": default })
        }
        Kind::Text => json!({ "type": "string" }),
        Kind::Word(words) => json!({ "type": "string", "enum": words }),
    };
    json!({ "name": parameter.name, "in": "query", "description": parameter.doc, "schema": schema })
}

fn request_body(takes: RequestBody) -> Value {
    let list = |name| json!({ "type": "array", "items": schema_reference(name), "maxItems": HTTP_BATCH_MAX });
    let (kind, schema, is_required) = match takes {
        RequestBody::Nothing => return Value::Null,
        RequestBody::Settings(name) => (JSON, schema_reference(name), false),
        RequestBody::Payload | RequestBody::Contents => (BYTES, binary(), false),
        RequestBody::Messages => (JSON, list("NewMessage"), true),
        RequestBody::Acknowledgements => (JSON, list("Ack"), true),
    };
    json!({ "required": is_required, "content": { kind: { "schema": schema } } })
}

fn success(gives: ResponseBody) -> Value {
    let (kind, schema) = match gives {
        ResponseBody::Nothing => return json!({ "description": "Success, with nothing to return." }),
        ResponseBody::Bytes => (BYTES, binary()),
        ResponseBody::Events => (EVENTS, json!({})),
        ResponseBody::One(name) => (JSON, schema_reference(name)),
        ResponseBody::Many(name) => (JSON, json!({ "type": "array", "items": schema_reference(name) })),
    };
    json!({ "description": "Success.", "content": { kind: { "schema": schema } } })
}

fn schema_reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn binary() -> Value {
    json!({ "type": "string", "format": "binary" })
}
