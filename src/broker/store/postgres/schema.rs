//! Finds the PostgreSQL schema that has the store's tables.
//!
//! The role's `search_path` can change at any time. If only the `search_path` selected the tables, two brokers could be
//! active at once, each with a different set of tables.

use tokio_postgres::Row;

use super::failure::column;
use crate::StoreError;

/// Lists the schemas that have tables of a cell.
pub(super) const FIND: &str = "SELECT pg_catalog.quote_ident(n.nspname), pg_catalog.pg_table_is_visible(c.oid), \
     pg_catalog.pg_get_userbyid(c.relowner) = current_user, \
     EXISTS (SELECT FROM pg_catalog.pg_class t WHERE t.relnamespace = n.oid AND t.relpersistence = 'u' \
       AND t.relname IN ('glocal_owner', 'glocal_log', 'glocal_rows')) \
     FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
     WHERE c.relname = 'glocal_owner' AND c.relkind = 'r' AND c.relpersistence <> 't' ORDER BY 1";

const NO_TABLES: &str = "the database has no tables of a cell; check stream_store, and run 'glocal stream init'";

/// Schema with the tables of a cell.
#[derive(Debug)]
pub(super) struct Schema {
    /// Name, quoted for a statement.
    pub(super) name: String,
    /// True if the role's `search_path` leads here.
    pub(super) is_visible: bool,
    /// True if the role owns the tables.
    is_owned: bool,
    is_unlogged: bool,
}

impl Schema {
    /// Parses a row of [`FIND`].
    pub(super) fn parse(row: &Row) -> Result<Self, StoreError> {
        Ok(Self {
            name: column(row, 0)?,
            is_visible: column(row, 1)?,
            is_owned: column(row, 2)?,
            is_unlogged: column(row, 3)?,
        })
    }
}

/// Chooses the schema with this broker's tables. `last` is the schema that the broker has used so far, and is
/// preferred.
pub(super) fn choose<'s>(schemas: &'s [Schema], last: Option<&str>) -> Result<&'s Schema, StoreError> {
    let usable: Vec<_> = match schemas.iter().find(|found| Some(found.name.as_str()) == last) {
        Some(current) => vec![current],
        None => schemas.iter().filter(|found| found.is_visible || found.is_owned).collect(),
    };
    let reason = match (usable.as_slice(), schemas.first()) {
        ([only], _) if !only.is_unlogged => return Ok(only),
        ([only], _) => format!(
            "a table of the cell in the schema {} is unlogged, so a crash or a promotion would empty it; run ALTER TABLE … \
             SET LOGGED",
            only.name
        ),
        ([], None) => NO_TABLES.to_owned(),
        ([], Some(other)) => format!(
            "the schema {} has the tables of a cell, but they belong to another role; all brokers of a cell must use one \
             role, and each cell needs a database of its own",
            other.name
        ),
        (several, _) => {
            let names: Vec<_> = several.iter().map(|found| found.name.as_str()).collect();
            format!(
                "the schemas {} each have the tables of a cell, so two brokers could be active; export what you need, and \
                 drop all but one set of tables",
                names.join(" and ")
            )
        }
    };
    Err(StoreError::Postgres(reason))
}
