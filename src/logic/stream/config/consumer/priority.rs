//! Validates the settings of JetStream's priority groups, by which a consumer chooses among its waiting pull requests.

use glocal_core::jetstream::{ApiError, ErrorKind};
use serde::{Deserialize, Serialize};

use super::ConsumerConfig;
use crate::limits::PIN_NS_DEFAULT;

/// Maximum length of the name of a priority group in bytes, as in nats-server.
const PRIORITY_GROUP_BYTES_MAX: usize = 16;

/// Rule by which a consumer chooses among its waiting pulls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PriorityPolicy {
    /// All pulls are served round-robin.
    #[default]
    #[serde(alias = "")]
    None,
    /// A pull can request to be served only while the consumer has a backlog.
    Overflow,
    /// One worker gets all messages, for as long as it pulls.
    PinnedClient,
    /// The pulls with the lowest priority number are served round-robin.
    Prioritized,
}

impl ConsumerConfig {
    /// Checks the settings of priority groups, and fills in their default.
    pub(super) fn complete_priority(&mut self) -> Result<(), ApiError> {
        self.priority_timeout = self.priority_timeout.max(0);
        if self.priority_policy == PriorityPolicy::PinnedClient && self.priority_timeout == 0 {
            self.priority_timeout = PIN_NS_DEFAULT;
        }
        let groups = &self.priority_groups;
        let mistake = match self.priority_policy {
            PriorityPolicy::None if !groups.is_empty() => ErrorKind::GroupsWithoutPolicy,
            PriorityPolicy::None if self.priority_timeout > 0 => ErrorKind::TimeoutWithoutPolicy,
            PriorityPolicy::None => return Ok(()),
            _ if self.is_push() => ErrorKind::PushWithGroups,
            _ if groups.is_empty() => ErrorKind::PolicyWithoutGroup,
            _ if groups.iter().any(String::is_empty) => ErrorKind::EmptyGroupName,
            _ if !groups.iter().all(|name| is_group_name(name)) => ErrorKind::InvalidGroupName,
            _ => return Ok(()),
        };
        Err(mistake.into())
    }
}

pub(crate) fn is_group_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_/=".contains(&byte);
    (1..=PRIORITY_GROUP_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}
