//! Limits of the dashboard.

/// Maximum number of rows in one response: more would only slow the browser.
pub const DASHBOARD_ROWS_MAX: usize = 500;
