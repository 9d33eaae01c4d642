//! The plainest store that keeps the rules. It shows that the conformance tests ask for nothing but the interface.

use std::collections::HashMap;
use std::sync::Arc;

use glocal_core::name::TenantId;
use glocal_stream::store::{CommitError, KeyRange, OwnError, ReadError, Row, Rows, Store, TenantChanges, Term};
use parking_lot::Mutex;

use super::{Model, apply};
use crate::embedded::snapshot::advance_past;

#[derive(Clone, Default)]
pub(super) struct Memory(Arc<Mutex<HashMap<TenantId, (Term, Model)>>>);

impl Store for Memory {
    async fn own(&self, tenant: &TenantId) -> Result<Term, OwnError> {
        let mut tenants = self.0.lock();
        let (term, _) = tenants.entry(tenant.clone()).or_default();
        term.0 += 1;
        Ok(*term)
    }

    async fn read(&self, tenant: &TenantId, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, ReadError> {
        let tenants = self.0.lock();
        let mut read = Rows { rows: Vec::new(), rest: ranges.to_vec() };
        let mut bytes = 0;
        for range in ranges {
            let mut found: Vec<_> = tenants[tenant].1.iter().filter(|(key, _)| range.contains(key)).collect();
            if range.is_backward {
                found.reverse();
            }
            for (key, value) in found {
                if bytes >= bytes_max && !read.rows.is_empty() {
                    return Ok(read);
                }
                advance_past(&mut read.rest[0], *key);
                bytes += value.len();
                read.rows.push(Row { key: *key, value: value.clone() });
            }
            read.rest.remove(0);
        }
        Ok(read)
    }

    async fn commit(&self, changes: &[TenantChanges]) -> Result<(), CommitError> {
        let mut tenants = self.0.lock();
        let is_old = |change: &&TenantChanges| tenants.get(&change.tenant).is_none_or(|(term, _)| *term != change.term);
        let deposed: Vec<_> = changes.iter().filter(is_old).map(|change| change.tenant.clone()).collect();
        if !deposed.is_empty() {
            return Err(CommitError::Deposed(deposed));
        }
        for change in changes {
            apply(&mut tenants.get_mut(&change.tenant).unwrap().1, change);
        }
        Ok(())
    }
}
