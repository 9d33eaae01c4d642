//! Flags, sealing and error texts of the commands that send and receive messages.

pub(crate) mod grants;
pub(crate) mod message;
pub(crate) mod outages;
pub(crate) mod sealing;
pub(crate) mod topic;
