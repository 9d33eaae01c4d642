//! Background tasks of which a broker runs exactly one instance.

pub(crate) mod advisories;
pub(crate) mod control_task;
pub(crate) mod incarnation;
pub(crate) mod log_summary;
pub(crate) mod reliable_task;
pub(crate) mod stream_subjects;
