//! Promises about single messages: acknowledgements between brokers, replies, and reports of loss.

pub mod loss_report;
pub mod reliable;
pub mod replies;
