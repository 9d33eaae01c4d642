//! Delivery guarantees between brokers: acknowledgements and retransmission, routes for replies, and reports of loss.

pub mod loss_report;
pub mod reliable;
pub mod replies;
