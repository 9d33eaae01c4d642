//! Runs the thread that vacuums the store's PostgreSQL tables, so that new rows reuse the space of dead ones.
//!
//! Autovacuum visits a database at most once a minute, and may be disabled. Between its visits, a busy queue would grow
//! the tables by its whole throughput. So the active broker runs `VACUUM` when it has written a quarter of a table's
//! size. The tables then stay within a small multiple of the peak size of the live data, and the cost of vacuuming
//! stays proportional to the writes.

use std::time::Duration;

use tokio_postgres::types::Type;

use super::failure::number;
use super::lease::FencingToken;
use super::pool::{Pool, RetryPolicy};
use super::{CellState, Postgres, StatementLength};
use crate::StoreError;
use crate::limits::VACUUM_BYTES_MIN;

/// A vacuum is due when the writes reach the size of the tables divided by this number.
const DUE_DIVISOR: u64 = 4;
/// A due vacuum is postponed while the writes are below the newly measured size divided by this number.
const POSTPONE_DIVISOR: u64 = 8;

/// Tables that grow together.
#[derive(Clone, Copy, Debug)]
pub(super) enum Group {
    /// The log and the owner row.
    Log,
    Rows,
}

impl Group {
    const fn tables(self) -> &'static [&'static str] {
        match self {
            Self::Log => &["glocal_log", "glocal_owner"],
            Self::Rows => &["glocal_rows"],
        }
    }
}

/// Writes since the last vacuum of each group.
#[derive(Debug, Default)]
pub(super) struct Churn {
    log: Growth,
    rows: Growth,
    #[cfg(test)]
    is_running: bool,
}

#[derive(Debug, Default)]
struct Growth {
    written_bytes: u64,
    /// Size of the tables at the last measurement.
    table_bytes: u64,
}

impl Growth {
    fn is_due(&self) -> bool {
        self.written_bytes >= VACUUM_BYTES_MIN.max(self.table_bytes / DUE_DIVISOR)
    }
}

impl Churn {
    const fn of(&mut self, group: Group) -> &mut Growth {
        match group {
            Group::Log => &mut self.log,
            Group::Rows => &mut self.rows,
        }
    }
}

impl Postgres {
    /// Counts bytes that were written to the tables of a group.
    pub(super) fn note_written(&self, state: &mut CellState, group: Group, bytes: usize) {
        let growth = state.churn.of(group);
        let was_due = growth.is_due();
        growth.written_bytes += bytes as u64;
        if growth.is_due() && !was_due {
            self.changed.notify_all();
        }
    }

    /// Returns true if no vacuum runs or is due.
    #[cfg(test)]
    pub(crate) fn is_tidy(&self) -> bool {
        let churn = &self.state.lock().churn;
        !churn.is_running && !churn.log.is_due() && !churn.rows.is_due()
    }

    /// Vacuums the tables until [`Self::stop`].
    pub(crate) fn run_vacuums(&self) {
        let pool = self.pool.sibling();
        let mut has_failed = false;
        while let Some((group, token)) = self.next_vacuum() {
            let result = self.vacuum(&pool, group, token);
            if let Err(error) = &result
                && !has_failed
            {
                tracing::info!("cell: a VACUUM has ended early, and is left to autovacuum: {}", error.report());
            }
            has_failed = result.is_err();
        }
    }

    /// Waits until a vacuum is due. Returns `None` after the stop.
    fn next_vacuum(&self) -> Option<(Group, FencingToken)> {
        let mut state = self.state.lock();
        while !state.is_stopped {
            let mut due = vec![Group::Log, Group::Rows];
            due.retain(|group| state.churn.of(*group).is_due());
            // A group that is always due must not starve the other one.
            let busiest = due.into_iter().max_by_key(|group| state.churn.of(*group).written_bytes);
            #[cfg(test)]
            {
                state.churn.is_running = busiest.is_some();
            }
            if let Some(group) = busiest
                && let Some(token) = state.lease.fencing_token()
            {
                return Some((group, token));
            }
            self.changed.wait(&mut state);
        }
        None
    }

    fn vacuum(&self, pool: &Pool, group: Group, token: FencingToken) -> Result<(), StoreError> {
        let written_bytes = std::mem::take(&mut self.state.lock().churn.of(group).written_bytes);
        let policy = RetryPolicy {
            retry_for: Duration::ZERO,
            should_wait: &|age| self.should_wait(token, StatementLength::Long, age),
        };
        let schema = pool.schema(&policy)?;
        let tables: Vec<_> = group.tables().iter().map(|table| format!("{schema}.{table}")).collect();
        let sql = "SELECT pg_catalog.sum(pg_catalog.pg_total_relation_size(name::pg_catalog.regclass))::bigint \
                   FROM pg_catalog.unnest($1) AS name";
        let sizes = pool.query(sql, &[(&tables, Type::TEXT_ARRAY)], &policy)?;
        let table_bytes = match sizes.first() {
            Some(row) => number(row, 0)?,
            None => 0,
        };

        let mut state = self.state.lock();
        let growth = state.churn.of(group);
        growth.table_bytes = table_bytes;
        // A broker that has just taken over must not scan a large table for a few writes.
        if written_bytes < table_bytes / POSTPONE_DIVISOR {
            growth.written_bytes += written_bytes;
            return Ok(());
        }
        drop(state);
        pool.query(&format!("VACUUM (SKIP_LOCKED) {}", tables.join(", ")), &[], &policy)?;
        Ok(())
    }
}
