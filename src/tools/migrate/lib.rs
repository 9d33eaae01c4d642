//! Migrates the streams and consumers of one nats-server account into a tenant. In this crate, *server* means that
//! nats-server. `docs/develop/migrate.md` is the guide.
//!
//! A migration uses only the server's client API, and neither deletes nor acknowledges anything there. It keeps all its
//! progress in the tenant's *closed* streams, which clients cannot use yet. Any call can therefore be interrupted and
//! repeated.
//!
//! | file | job |
//! | --- | --- |
//! | `server` | address, login and connection |
//! | `info` | the server's streams and consumers as values |
//! | `account` | requests to the server's JetStream API |
//! | `reader` | the messages of one stream |
//! | `schedules` | schedules that have ended on the server, or that will end there |
//! | `writers` | messages that the server writes by itself |
//! | `target` | requests to the tenant's store |
//! | `plan` | refused and changed settings, and the quota |
//! | `survey` | state that a migration does not carry over unchanged |
//! | `passes` | copying the streams, comparing them, and opening them to clients |
//! | `import` | the same requests, for a stream that is read from files |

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
pub use passes::{Event, Migration, MovedConsumer, Selection, StreamResult};
pub use plan::{Need, Plan, Stage, StreamPlan};
pub use server::{Login, SYSTEM_CA_LISTS, Server, SetupError, Tls};
pub use survey::{Note, NoteKind};
