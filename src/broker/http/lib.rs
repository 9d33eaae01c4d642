//! The HTTP/JSON API of a broker, for messages, streams and buckets. `docs/reference/http.md` describes the routes.
//!
//! Each HTTP connection uses a [`glocal_client::Client`], which a pipe connects to an ordinary session in the same
//! task. This crate sees neither certificates nor policy. A request therefore has only the permissions of its session,
//! and no header can select a tenant. The crate is internal to Glocal.
//!
//! | files | contents |
//! | --- | --- |
//! | `failure`, `names`, `headers`, `origin`, `target`, `shapes` | translation between HTTP and the mesh, without I/O |
//! | `head`, `meaning`, `conditions`, `range`, `digest` | the headers of HTTP that change the meaning of a request |
//! | `route`, `routes`, `openapi` | the table of routes, from which the OpenAPI document is generated |
//! | `memory`, `json`, `inflow`, `pace` | limits on the memory and the time that a client can use |
//! | `call`, `answer`, `date`, `handlers` | one request |
//! | `dispatch`, `connection`, `parts` | one connection |

mod answer;
mod call;
mod conditions;
mod connection;
mod date;
mod digest;
mod dispatch;
mod failure;
mod handlers;
mod head;
mod headers;
mod inflow;
mod json;
pub mod limits;
mod meaning;
mod memory;
mod names;
mod openapi;
mod origin;
mod pace;
mod parts;
mod range;
mod reserved;
mod route;
mod routes;
mod settings;
mod shapes;
mod target;

pub use call::Host;
pub use connection::serve;
pub use date::dated;
pub use head::{HeadError, check_plain_head};
pub use parts::{Part, side_by_side};
