//! Creates the view `glocal_json`, or warns about the flaws of an existing view. Each call blocks its thread.
//!
//! An existing view is never changed. Its readers may lack privileges on the table, and indexes may depend on its
//! function.

use glocal_store::{Session, SessionError};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::log::shortened;

/// SQL function that parses a payload as JSON. It strips a byte order mark and trailing NULs. Besides invalid syntax
/// and encoding, `jsonb` rejects `\u0000`, huge numbers and deep nesting. The result is then NULL.
const FUNCTION: &str = include_str!("function.sql");

/// Query for the views of a table, and for any relation named `glocal_json` in the first schema. Each row has the
/// schema, true if `security_invoker` is set, and true if the function has its first definition.
const VIEWS: &str = "\
    SELECT relnamespace::regnamespace::text, \
      relkind <> 'v' OR EXISTS (SELECT FROM pg_catalog.pg_options_to_table(reloptions) \
        WHERE CASE option_name WHEN 'security_invoker' THEN option_value::boolean END), \
      EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname = 'glocal_jsonb' AND pronamespace = relnamespace \
        AND prosrc LIKE '%RETURN pg_catalog.convert_from(payload,%') \
    FROM pg_catalog.pg_class WHERE relname = 'glocal_json' \
      AND (relnamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = pg_catalog.current_schema()) \
        OR oid IN (SELECT ev_class FROM pg_catalog.pg_rewrite JOIN pg_catalog.pg_depend ON objid = pg_rewrite.oid \
          WHERE classid = 'pg_catalog.pg_rewrite'::regclass AND refobjid = pg_catalog.to_regclass($1)))";

/// Creates the view of a table if it has none. Returns warnings, because a forward also works without the view.
pub(super) fn ensure(session: &Session, table: &str) -> Vec<String> {
    check_or_create(session, table)
        .unwrap_or_else(|error| vec![shortened(&format!("the view glocal_json cannot be made: {error}"))])
}

fn check_or_create(session: &Session, table: &str) -> Result<Vec<String>, SessionError> {
    let views = session.query(VIEWS, &[(&table, Type::TEXT)])?;
    if views.is_empty() {
        session.script(&format!("{FUNCTION}; {}", include_str!("view.sql").replace("glocal_messages", table)))?;
    }
    Ok(views.iter().flat_map(flaws).collect())
}

/// Returns a warning for each flaw that a row of [`VIEWS`] shows.
fn flaws(view: &Row) -> Vec<String> {
    let schema: &str = view.try_get(0).unwrap_or_default();
    let bypasses_privileges = matches!(view.try_get(1), Ok(false));
    let has_old_function = matches!(view.try_get(2), Ok(true));

    let mut flaws = Vec::new();
    if bypasses_privileges {
        flaws.push(format!(
            "the view {schema}.glocal_json bypasses the privileges and the row security of its table; to apply them, run: \
             ALTER VIEW {schema}.glocal_json SET (security_invoker = true)"
        ));
    }
    if has_old_function {
        let one_line = FUNCTION.split_whitespace().collect::<Vec<_>>().join(" ");
        let statement = one_line.replace("glocal_jsonb", &format!("{schema}.glocal_jsonb"));
        flaws.push(format!(
            "the view {schema}.glocal_json does not parse JSON with a byte order mark or a trailing NUL; to change that \
             (and then REINDEX any index on glocal_jsonb), run: {statement}"
        ));
    }
    flaws
}
