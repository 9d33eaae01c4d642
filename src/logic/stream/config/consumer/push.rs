//! Validates the settings of JetStream push consumers, which send their messages to a subject without pull requests.

use glocal_core::home::is_for_home;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::{QueueGroup, RawFilter};

use super::{AckPolicy, ConsumerConfig};
use crate::config::{Retention, StreamConfig, parse_literal_subject};
use crate::limits::HEARTBEAT_MS_MIN;

impl ConsumerConfig {
    /// Returns true if the consumer sends its messages to the subscribers of a subject, and takes no pulls.
    pub(crate) const fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    /// Returns true if a new consumer is kept only in memory. The client must opt in with `mem_storage`, because
    /// nats.js takes a minute to notice that a consumer is lost. With interest retention a consumer is always stored,
    /// because it determines which messages are kept.
    pub(crate) fn is_transient(&self, stream: &StreamConfig) -> bool {
        self.mem_storage && self.is_ephemeral_without_acks() && stream.retention != Retention::Interest
    }

    /// Returns true if the consumer is not durable and has no acknowledgements.
    pub(super) fn is_ephemeral_without_acks(&self) -> bool {
        self.durable_name.is_empty() && self.ack_policy == AckPolicy::None
    }

    /// Checks the settings that only push consumers have, and those that they cannot have.
    pub(super) fn check_push(&self, stream: &StreamConfig) -> Result<(), ApiError> {
        if !self.is_push() {
            if self.idle_heartbeat > 0 {
                return Err(ErrorKind::HeartbeatNeedsPush.into());
            }
            if self.flow_control {
                return Err(ErrorKind::FlowControlNeedsPush.into());
            }
            return Ok(());
        }

        if self.deliver_subject.split('.').any(|token| token == "*" || token == ">") {
            return Err(ErrorKind::DeliverSubjectWildcards.into());
        }
        let Some(subject) = parse_literal_subject(&self.deliver_subject) else {
            return Err(ErrorKind::InvalidDeliverSubject.into());
        };
        if is_for_home(subject.as_str()) {
            return Err(ErrorKind::InvalidDeliverSubject.into());
        }
        let mut filters = stream.subjects.iter().filter_map(|text| RawFilter::parse(text.as_bytes()).ok());
        if filters.any(|filter| filter.matches(subject)) {
            return Err(ErrorKind::DeliverCycle.into());
        }
        if self.max_waiting > 0 {
            return Err(ErrorKind::PushMaxWaiting.into());
        }
        if self.max_ack_pending > 0 && self.ack_policy == AckPolicy::None {
            return Err(ErrorKind::MaxAckPendingNeedsAcks.into());
        }
        let heartbeat_ns_min = HEARTBEAT_MS_MIN * 1_000_000;
        if self.idle_heartbeat > 0 && self.idle_heartbeat.unsigned_abs() < heartbeat_ns_min {
            return Err(ErrorKind::HeartbeatTooShort.into());
        }
        if self.flow_control && self.idle_heartbeat <= 0 {
            return Err(ErrorKind::FlowControlNeedsHeartbeats.into());
        }
        if !self.deliver_group.is_empty()
            && let Err(error) = QueueGroup::parse(&self.deliver_group)
        {
            return Err(ApiError::consumer_config(format!("'deliver_group' {error}")));
        }
        Ok(())
    }

    /// Returns the reason why the push settings cannot change to those of `new`, if there is one.
    pub(crate) const fn push_update_error(&self, new: &Self) -> Option<&'static str> {
        if self.idle_heartbeat != new.idle_heartbeat {
            Some("heart beats can not be updated")
        } else if self.flow_control != new.flow_control {
            Some("flow control can not be updated")
        } else if !self.is_push() && new.is_push() {
            Some("can not update pull consumer to push based")
        } else if self.is_push() && !new.is_push() {
            Some("can not update push consumer to pull based")
        } else {
            None
        }
    }
}
