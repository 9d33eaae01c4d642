//! `glocal backup` saves a broker's files and streams, and `glocal restore` brings them back. [`glocal_backup`] does
//! the work.

mod host;
mod key;
mod report;
pub(crate) mod restore;
pub(crate) mod save;
