//! Tasks of which a broker has one each.

pub(crate) mod advisories;
pub(crate) mod control_task;
pub(crate) mod incarnation;
pub(crate) mod log_summary;
pub(crate) mod reliable_task;
pub(crate) mod stream_subjects;
