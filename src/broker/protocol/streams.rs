//! Types of operators' commands on stored streams, such as export and import, and of the responses on the operators'
//! socket.
//!
//! Exports pass through the socket, so the broker never opens a path that a request names. The bytes of an import
//! follow its request line. The data of an export and the progress of a check precede the response, as [`Interim`]
//! lines.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Command of an operator.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Command {
    /// Work to do.
    pub action: Action,
    /// Tenant, or `None` to rotate the master key, or to check or confirm all tenants.
    pub tenant: Option<String>,
    /// Content of the key file for an export or import, or `None` for the master key.
    pub key: Option<String>,
    /// True if an import accepts an export from another store of the tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_store: bool,
}

/// Leaves out the key, which is a secret.
impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Command").field("action", &self.action).field("tenant", &self.tenant).finish_non_exhaustive()
    }
}

/// Work of a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Replace a key. The response is sent once the old key is no longer needed: [`Done`], or [`TenantCount`] for the
    /// master key.
    Rotate,
    /// Delete all streams. The response is [`Done`].
    Erase,
    /// Send an export. The response is [`Exported`].
    Export,
    /// Stop serving the tenant, and then send an export. The response is [`Exported`].
    Close,
    /// Receive an export for a tenant without rows. The response is [`Done`].
    Import,
    /// Receive an export that replaces the tenant's rows. The response is [`Done`].
    Replace,
    /// Verify the stored rows. The response is [`Checked`].
    Check,
    /// Let another broker of the cell take over. The response is [`HandedOver`].
    Handover,
    /// Continue without the streams of a lost store. The response is [`Confirmed`].
    Confirm,
    /// Delete the rows whose head is missing. The response is [`TenantCount`].
    DeleteOrphans,
    /// List the data that a backup must save. The response is a [`super::backup::Inventory`].
    Inventory,
}

/// Line that precedes the final response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Interim {
    /// Progress of a check.
    Progress {
        /// Number of rows so far.
        progress: u64,
    },
    /// Beginning of a piece of an export.
    Piece {
        /// Number of bytes that follow the line.
        bytes: u64,
    },
}

/// Response to a command that has changed one tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Done {
    /// Tenant id.
    pub tenant: String,
}

/// Response to a command that has changed the whole store.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TenantCount {
    /// Number of tenants that the command has changed.
    pub tenants: usize,
}

/// Response to [`Action::Handover`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HandedOver {
    /// Broker that has taken over.
    pub active: String,
}

/// Response to [`Action::Confirm`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Confirmed {
    /// Tenants that continue without their earlier streams.
    pub confirmed: Vec<String>,
}

/// Response that follows the last piece of an export.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Exported {
    /// Tenant id.
    pub tenant: String,
    /// Number of damaged places.
    #[serde(default)]
    pub damaged: u64,
    /// Details of the first damaged places.
    #[serde(default)]
    pub findings: Vec<Finding>,
}

/// Response to [`Action::Check`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Checked {
    /// False if the broker has no store, so that nothing was checked.
    pub has_store: bool,
    /// Number of tenants with rows.
    pub tenants: u64,
    /// Number of rows that were read.
    pub rows: u64,
    /// Number of damaged places.
    pub damaged: u64,
    /// Details of the first damaged places.
    pub findings: Vec<Finding>,
}

/// Damaged or missing row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// Stored name of the tenant; empty for a missing head.
    pub tenant: String,
    /// Kind of the row, such as `message`, `index` or `head`.
    pub kind: String,
    /// Name of its stream, if that is known.
    pub stream: Option<String>,
    /// Sequence of the message, or the first one of a block or span.
    pub sequence: Option<u64>,
    /// Number of rows that are missing. It is 0 for a row that exists.
    #[serde(default)]
    pub missing: u64,
}
