//! Limits of the operators' status page in the browser, and of the scan of consumers' backlogs (the *survey*) that it
//! shares with the metrics.

/// Maximum number of rows in one answer: more would only slow the browser.
pub const PAGE_ROWS_MAX: usize = 500;
