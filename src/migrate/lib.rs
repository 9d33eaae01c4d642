//! Moves the streams and consumers of one account of a nats-server, the *server*, into a tenant. `docs/MIGRATE.md` is the guide.
//!
//! It uses only the server's client API, and deletes and acknowledges nothing there. All progress is in the tenant's closed
//! streams, so any call can be interrupted and repeated.
//!
//! | file | job |
//! | --- | --- |
//! | `server` | address, login and connection |
//! | `account` | requests to the server's JetStream API |
//! | `reader` | the messages of one stream |
//! | `target` | requests to the tenant's store |
//! | `plan` | refused and changed settings, and the quota |
//! | `passes` | copying, comparing and opening |

mod account;
mod error;
mod passes;
mod plan;
mod reader;
mod server;
mod target;

pub use error::MigrateError;
pub use passes::{Event, Migration, Moved, MovedConsumer, Selection};
pub use plan::{Need, Plan, Stage, StreamPlan};
pub use server::{Login, Server, SetupError, Tls};
