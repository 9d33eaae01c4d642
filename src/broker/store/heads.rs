//! Defines a tenant's *head*, and stores the heads in redb, the embedded database. A head is the metadata record that
//! leads to a tenant's rows: it has the tenant's encryption keys, and the number of its *space*. That number is the
//! prefix of all its rows' keys.
//!
//! Encryption reveals damage in the value of a row. In a head, however, only the data keys are encrypted, and one
//! flipped bit in another field could make a tenant look empty. So each head has a checksum in a second table. A tenant
//! that appears in only one of the two tables counts as damaged, not as absent.
//!
//! A third table, `garbage`, lists the spaces whose rows are to be deleted, for example after an erasure. Rows are
//! never deleted only because their head is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use redb::{AccessGuard, ReadOnlyTable, ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction};

/// Fields of a [`TenantHead`] as redb stores them: space, generation, `is_closed`, `is_rotating` and keys.
type StoredHead<'a> = (u64, u32, bool, bool, &'a [u8]);

pub(crate) const HEADS: TableDefinition<&str, StoredHead> = TableDefinition::new("heads");
const CHECKSUMS: TableDefinition<&str, u64> = TableDefinition::new("checksums");
/// Spaces whose rows must be deleted, each with the complement of its number as a checksum.
const GARBAGE: TableDefinition<u64, u64> = TableDefinition::new("garbage");

/// Metadata record of one tenant in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TenantHead {
    pub(crate) space: u64,
    /// Generation of the home for which the rows were created or imported.
    pub(crate) generation: u32,
    /// True if the tenant was closed for a move to another broker. It can then be exported, but is not served.
    pub(crate) is_closed: bool,
    /// True while rows may be encrypted with an old data key.
    pub(crate) is_rotating: bool,
    /// Data keys, encrypted with the master key. Empty after an erasure.
    pub(crate) keys: Bytes,
}

impl TenantHead {
    pub(crate) fn has_rows(&self) -> bool {
        !self.keys.is_empty()
    }

    fn from_stored((space, generation, is_closed, is_rotating, keys): StoredHead) -> Self {
        Self { space, generation, is_closed, is_rotating, keys: Bytes::copy_from_slice(keys) }
    }

    /// Returns the checksum of this head under the name `tenant`. It is part of the file format.
    pub(crate) fn checksum(&self, tenant: &str) -> u64 {
        let flags = [u8::from(self.is_closed), u8::from(self.is_rotating)];
        let parts =
            [tenant.as_bytes(), &[0], &self.space.to_be_bytes(), &self.generation.to_be_bytes(), &flags, &self.keys];
        digest(&SHA256, &parts.concat()).as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}

/// Result of looking up a tenant's head and verifying its checksum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Entry {
    #[default]
    Absent,
    Sound(TenantHead),
    Damaged,
}

impl Entry {
    fn of(tenant: &str, head: Option<TenantHead>, checksum: Option<u64>) -> Self {
        match head {
            Some(head) if checksum == Some(head.checksum(tenant)) => Self::Sound(head),
            None if checksum.is_none() => Self::Absent,
            _ => Self::Damaged,
        }
    }

    pub(crate) fn may_have_rows(&self) -> bool {
        match self {
            Self::Absent => false,
            Self::Sound(head) => head.has_rows(),
            Self::Damaged => true,
        }
    }

    pub(crate) fn sound(self) -> Option<TenantHead> {
        if let Self::Sound(head) = self { Some(head) } else { None }
    }
}

/// Looks up a tenant's head, and verifies its checksum.
fn find(
    heads: &impl ReadableTable<&'static str, StoredHead<'static>>,
    checksums: &impl ReadableTable<&'static str, u64>,
    tenant: &str,
) -> Result<Entry, redb::Error> {
    // redb panics if a name is not UTF-8, or if a flag is neither 0 nor 1.
    let searched = catch_unwind(AssertUnwindSafe(|| {
        let checksum = checksums.get(tenant)?.map(|checksum| checksum.value());
        let head = heads.get(tenant)?.map(|stored| TenantHead::from_stored(stored.value()));
        Ok::<_, redb::Error>(Entry::of(tenant, head, checksum))
    }));
    match searched.unwrap_or(Ok(Entry::Damaged))? {
        Entry::Damaged => {}
        entry => return Ok(entry),
    }

    // The damaged name of another tenant may have misled the search in the B-tree. It cannot mislead a full scan.
    let checksum = scan_for(checksums, tenant)?.map(|checksum| checksum.value());
    let Some(stored) = scan_for(heads, tenant)? else { return Ok(Entry::of(tenant, None, checksum)) };
    match catch_unwind(AssertUnwindSafe(|| TenantHead::from_stored(stored.value()))) {
        Ok(head) => Ok(Entry::of(tenant, Some(head), checksum)),
        Err(_) => Ok(Entry::Damaged),
    }
}

/// Finds the value of a tenant with a full scan of the table.
fn scan_for<'t, V: redb::Value + 'static>(
    table: &'t impl ReadableTable<&'static str, V>,
    tenant: &str,
) -> Result<Option<AccessGuard<'t, V>>, redb::Error> {
    for entry in table.iter()? {
        let (name, value) = entry?;
        if name_of(&name) == tenant {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

/// Returns a stored name, or a replacement character if the name is not UTF-8.
fn name_of(name: &AccessGuard<'_, &'static str>) -> String {
    catch_unwind(AssertUnwindSafe(|| name.value().to_owned())).unwrap_or_else(|_| char::REPLACEMENT_CHARACTER.into())
}

/// Read-only view of the tables of heads, checksums and garbage.
#[derive(Debug)]
pub(crate) struct Heads {
    heads: ReadOnlyTable<&'static str, StoredHead<'static>>,
    checksums: ReadOnlyTable<&'static str, u64>,
    garbage: ReadOnlyTable<u64, u64>,
}

impl Heads {
    pub(crate) fn open(transaction: &ReadTransaction) -> Result<Self, redb::Error> {
        Ok(Self {
            heads: transaction.open_table(HEADS)?,
            checksums: transaction.open_table(CHECKSUMS)?,
            garbage: transaction.open_table(GARBAGE)?,
        })
    }

    pub(crate) fn find(&self, tenant: &str) -> Result<Entry, redb::Error> {
        find(&self.heads, &self.checksums, tenant)
    }

    /// Returns the entries of all names in either table. A damaged name need not be a tenant id.
    pub(crate) fn all(&self) -> Result<BTreeMap<String, Entry>, redb::Error> {
        let mut names = BTreeSet::new();
        for entry in self.heads.iter()? {
            names.insert(name_of(&entry?.0));
        }
        for entry in self.checksums.iter()? {
            names.insert(name_of(&entry?.0));
        }
        let mut entries = BTreeMap::new();
        for name in names {
            let entry = match self.find(&name)? {
                // A damaged name can hide a listed one from the search.
                Entry::Absent => Entry::Damaged,
                entry => entry,
            };
            entries.insert(name, entry);
        }
        Ok(entries)
    }

    /// Returns true if any undamaged head satisfies `is_wanted`.
    pub(crate) fn any(&self, is_wanted: impl Fn(&str, &TenantHead) -> bool) -> Result<bool, redb::Error> {
        for entry in self.heads.iter()? {
            let name = name_of(&entry?.0);
            if let Entry::Sound(head) = self.find(&name)?
                && is_wanted(&name, &head)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the spaces whose rows must be deleted.
    pub(crate) fn garbage(&self) -> Result<Vec<u64>, redb::Error> {
        let mut spaces = Vec::new();
        for entry in self.garbage.iter()? {
            let (space, checksum) = entry?;
            // A damaged number could name a space that is in use.
            if checksum.value() == !space.value() {
                spaces.push(space.value());
            }
        }
        Ok(spaces)
    }
}

/// Writable view of the tables of heads, checksums and garbage.
pub(crate) struct HeadsMut<'t> {
    heads: Table<'t, &'static str, StoredHead<'static>>,
    checksums: Table<'t, &'static str, u64>,
    garbage: Table<'t, u64, u64>,
}

impl<'t> HeadsMut<'t> {
    pub(crate) fn open(transaction: &'t WriteTransaction) -> Result<Self, redb::Error> {
        Ok(Self {
            heads: transaction.open_table(HEADS)?,
            checksums: transaction.open_table(CHECKSUMS)?,
            garbage: transaction.open_table(GARBAGE)?,
        })
    }

    pub(crate) fn put(&mut self, tenant: &str, head: &TenantHead) -> Result<(), redb::Error> {
        self.heads.insert(tenant, (head.space, head.generation, head.is_closed, head.is_rotating, &*head.keys))?;
        self.checksums.insert(tenant, head.checksum(tenant))?;
        Ok(())
    }

    pub(crate) fn mark(&mut self, space: u64, is_garbage: bool) -> Result<(), redb::Error> {
        if is_garbage {
            self.garbage.insert(space, !space)?;
        } else {
            self.garbage.remove(space)?;
        }
        Ok(())
    }

    /// Adds checksums and garbage to the heads of format version 1, where every space without a head was garbage.
    /// `filled` are the spaces with rows.
    ///
    /// The space number in a head may already be damaged. So no space becomes garbage if a head with data keys refers
    /// to an empty space, or to the space of another head. If there are also rows without a head, such a head gets no
    /// checksum unless it is closed, and therefore counts as damaged.
    pub(crate) fn upgrade(&mut self, filled: &BTreeSet<u64>) -> Result<(), redb::Error> {
        let mut heads = Vec::new();
        let mut owners = BTreeMap::<u64, usize>::new();
        for entry in self.heads.iter()? {
            let (tenant, head) = entry?;
            let head = TenantHead::from_stored(head.value());
            *owners.entry(head.space).or_default() += 1;
            heads.push((tenant.value().to_owned(), head));
        }

        let orphans: Vec<_> = filled.iter().filter(|space| !owners.contains_key(space)).collect();
        let has_own_rows = |head: &TenantHead| filled.contains(&head.space) && owners.get(&head.space) == Some(&1);
        let is_doubtful =
            |head: &TenantHead| !orphans.is_empty() && head.has_rows() && !head.is_closed && !has_own_rows(head);
        for (tenant, head) in heads.iter().filter(|(_, head)| !is_doubtful(head)) {
            self.checksums.insert(tenant.as_str(), head.checksum(tenant))?;
        }

        if heads.iter().all(|(_, head)| !head.has_rows() || has_own_rows(head)) {
            for space in &orphans {
                self.mark(**space, true)?;
            }
        }
        Ok(())
    }
}
