//! `glocal backup` saves a broker's files and streams, and `glocal restore` restores them. [`glocal_backup`] does the
//! work.

mod host;
mod key;
mod report;
pub(crate) mod restore;
pub(crate) mod save;
