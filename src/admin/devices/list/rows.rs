//! Splits the text or CSV file of `glocal enrol` into rows and cells, and detects its separator.

use csv::{Position, ReaderBuilder};

use super::Mistake;

/// Candidate separators. If several split equally many rows, the later one wins, because it is rarer within a cell.
const SEPARATORS: [u8; 4] = *b",|;\t";
/// Sentinel row that is appended to the text, and cannot occur in it. If the parser does not return this row, a quote
/// was never closed.
const END: &str = "\0";

/// A row that is not empty.
#[derive(Debug)]
pub(super) struct Row {
    /// Line in which it begins, from 1.
    pub(super) line: usize,
    pub(super) cells: Vec<String>,
}

impl Row {
    pub(super) fn cell(&self, index: usize) -> &str {
        self.cells.get(index).map_or("", String::as_str)
    }

    /// Returns the first cell that is not empty.
    pub(super) fn first(&self) -> &str {
        self.cells.iter().find(|cell| !cell.is_empty()).map_or("", String::as_str)
    }

    /// Returns the number of cells that are not empty.
    pub(super) fn filled_count(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }

    /// Returns true if the row begins with `#`. A cell such as `#12` before others is a row number, and `#N/A` is an
    /// error of a spreadsheet.
    pub(super) fn is_comment(&self) -> bool {
        let is_number = |rest: &str| self.filled_count() > 1 && rest.parse::<u64>().is_ok();
        let is_error = |rest: &str| {
            ["N/A", "NV", "NAME?"].contains(&rest)
                || (rest.ends_with('!') && !rest.contains(|c: char| c.is_lowercase() || c == ' '))
        };
        self.cell(0).strip_prefix('#').is_some_and(|rest| !is_number(rest) && !is_error(rest))
    }

    /// Fails if a cell has U+FFFD in place of invalid bytes. The other cells may have any encoding.
    pub(super) fn check_text(&self, index: usize) -> Result<(), Mistake> {
        let cell = self.cell(index);
        if cell.contains(char::REPLACEMENT_CHARACTER) {
            return Err(self.mistake(format!("'{cell}' has bytes that are not valid text"), "save the file as UTF-8"));
        }
        Ok(())
    }

    pub(super) fn mistake(&self, text: String, advice: &'static str) -> Mistake {
        Mistake { line: self.line, text, advice }
    }
}

/// Returns the rows of a text. The text must use `\n` as its line ending, and must not contain a NUL character.
pub(super) fn parse(text: &str) -> Result<Vec<Row>, Mistake> {
    // Excel declares the separator in a first line such as `sep=;`.
    let (declared, text) = match text.strip_prefix("sep=").map(str::as_bytes) {
        Some(&[separator, b'\n', ..]) => (Some(separator), text.get("sep=;".len()..).unwrap_or_default()),
        _ => (None, text),
    };
    let text = format!("{text}\n{END}\n");
    let splits = |separator: &u8| split(&text, *separator).iter().filter(|row| row.cells.len() > 1).count();
    let separator = declared.or_else(|| SEPARATORS.into_iter().max_by_key(splits)).unwrap_or(b',');
    let mut rows = split(&text, separator);
    if let Some(open) = rows.pop().filter(|last| last.cells != [END]) {
        return Err(open.mistake("a quote is never closed".to_owned(), super::ADVICE_CORRECT_LINE));
    }
    Ok(rows)
}

/// Parses a text as CSV with a separator, and omits empty rows.
fn split(text: &str, separator: u8) -> Vec<Row> {
    let reader =
        ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(text.as_bytes());
    // A flexible reader cannot fail on a string.
    let rows = reader.into_records().map_while(Result::ok).map(|record| Row {
        line: record.position().map_or(1, |position| first_line(text, position)),
        cells: record.iter().map(|cell| trim_cell(cell).to_owned()).collect(),
    });
    rows.filter(|row| row.filled_count() > 0).collect()
}

/// Returns the line in which a row begins. The reader reports the position before the empty lines that it skipped.
fn first_line(text: &str, position: &Position) -> usize {
    let rest = usize::try_from(position.byte()).ok().and_then(|start| text.get(start..)).unwrap_or_default();
    let skipped = rest.bytes().take_while(|byte| *byte == b'\n').count();
    usize::try_from(position.line()).unwrap_or(usize::MAX).saturating_add(skipped)
}

/// Trims whitespace, quotation marks, and the `="007"` and `'007` notations with which spreadsheets preserve leading
/// zeros.
fn trim_cell(cell: &str) -> &str {
    let is_blank = |letter: char| letter.is_whitespace() || matches!(letter, '\u{200b}' | '\u{feff}');
    let cell = cell.trim_matches(is_blank);
    let cell = cell.strip_prefix("=\"").unwrap_or(cell);
    cell.trim_matches(|letter| is_blank(letter) || "\"'“”„‘’".contains(letter))
}
