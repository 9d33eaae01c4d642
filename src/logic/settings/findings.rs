//! Collects the errors and warnings about one settings file, so that all are reported at once.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::Problem;

/// Errors and warnings about one file. All its [`Reader`](crate::Reader)s and values share them.
#[derive(Debug)]
pub struct Findings<'f> {
    file: &'f Path,
    pub(crate) errors: RefCell<Vec<Problem>>,
    pub(crate) warnings: RefCell<Vec<Problem>>,
    /// Errors in references between tables.
    pub(crate) references: RefCell<Vec<Problem>>,
    /// True if a table was skipped; see [`Self::note_skipped_table`].
    has_skipped_table: Cell<bool>,
    /// Invalid names that are reported already.
    invalid_names: RefCell<BTreeSet<String>>,
    /// Keys of the finished tables, by their paths. Only builds with debug assertions record them.
    pub(crate) finished: RefCell<BTreeMap<String, BTreeSet<&'static str>>>,
}

impl<'f> Findings<'f> {
    /// Creates the findings for a file, starting with the errors of its parser.
    pub fn new(file: &'f Path, errors: Vec<Problem>) -> Self {
        Self {
            file,
            errors: RefCell::new(errors),
            warnings: RefCell::default(),
            references: RefCell::default(),
            has_skipped_table: Cell::default(),
            invalid_names: RefCell::default(),
            finished: RefCell::default(),
        }
    }

    /// Returns the path of the file.
    pub const fn file(&self) -> &'f Path {
        self.file
    }

    /// Returns the directory of the file, against which relative paths are resolved.
    pub fn directory(&self) -> &'f Path {
        self.file.parent().unwrap_or(Path::new(""))
    }

    /// Adds an error.
    pub fn report(&self, problem: Problem) {
        self.errors.borrow_mut().push(problem);
    }

    /// Records an invalid name. Returns true the first time, so that the name is reported once however often the file
    /// uses it.
    pub fn note_invalid_name(&self, name: &str) -> bool {
        self.invalid_names.borrow_mut().insert(name.to_owned())
    }

    /// Records that a table was skipped because its name is invalid. Errors in references may be mere consequences of
    /// that, so they are suppressed.
    pub fn note_skipped_table(&self) {
        self.has_skipped_table.set(true);
    }

    /// Removes and returns the warnings, in the order of the file.
    pub fn take_warnings(&self) -> Vec<Problem> {
        let mut warnings = self.warnings.take();
        warnings.sort();
        warnings
    }

    /// Removes and returns the errors.
    pub fn take_errors(&self) -> Vec<Problem> {
        let mut errors = self.errors.take();
        if !self.has_skipped_table.get() {
            errors.extend(self.references.take());
        }
        errors
    }
}
