//! Moves the streams and consumers of one account of a nats-server, the *server*, into a tenant. `docs/develop/migrate.md` is the guide.
//!
//! It uses only the server's client API, and deletes and acknowledges nothing there. All progress is in the tenant's closed
//! streams, so any call can be interrupted and repeated.
//!
//! | file | job |
//! | --- | --- |
//! | `server` | address, login and connection |
//! | `info` | the server's streams and consumers as values |
//! | `account` | requests to the server's JetStream API |
//! | `reader` | the messages of one stream |
//! | `schedules` | schedules that have ended on the server, or will |
//! | `writers` | messages that the server writes by itself |
//! | `target` | requests to the tenant's store |
//! | `plan` | refused and changed settings, and the quota |
//! | `survey` | state that does not move as it is |
//! | `passes` | copying, comparing and opening |
//! | `import` | the same requests for a stream from files |

mod account;
mod error;
mod import;
mod info;
pub mod limits;
mod passes;
mod plan;
mod reader;
mod schedules;
mod server;
mod survey;
mod target;
mod writers;

pub use error::MigrateError;
pub use import::{Import, Message};
pub use passes::{Event, Migration, Moved, MovedConsumer, Selection};
pub use plan::{Need, Plan, Stage, StreamPlan};
pub use server::{Login, SYSTEM_CA_LISTS, Server, SetupError, Tls};
pub use survey::{Note, NoteKind};
