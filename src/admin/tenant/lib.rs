//! The reconciler of a tenant file. It compares the streams, buckets and consumers that the file declares with those at
//! the home, and computes the requests that make the home match the file. It does no I/O.
//!
//! The commands `stream`, `kv` and `object` take their flags from the same tables of settings, so a setting means the
//! same in a flag and in a file.
//!
//! This crate is internal to Glocal. Each module uses only the modules above it in this table:
//!
//! | module | contents |
//! | --- | --- |
//! | `names`, `origins`, `site_mark` | names of streams; sources and mirrors; the mark of a stream at every site |
//! | `table` | tables of settings |
//! | `stream_settings`, `bucket_settings` | the tables for streams, consumers and buckets |
//! | `declared` | reading of the file |
//! | `quota`, `steps` | the comparison, and its warnings |
//! | `rehearsal` | checks of the steps on a copy of the home's settings |
//! | `purposes` | expansion of rules by purpose |

pub mod bucket_settings;
pub mod declared;
pub mod names;
pub mod origins;
pub mod purposes;
pub mod quota;
pub mod rehearsal;
pub mod site_mark;
pub mod steps;
pub mod stream_settings;
pub mod table;

/// A tenant's file with comments, from which an administrator can start.
pub const EXAMPLE: &str = include_str!("example.toml");
