//! Formats the cells of CSV files that people open in a spreadsheet.

/// Returns a cell that a spreadsheet treats as text. Without a leading apostrophe, it would interpret `-1+2` as a
/// formula, and `007` or `1e5` as a number.
pub(crate) fn cell(text: &str) -> String {
    let is_formula = text.starts_with(['=', '+', '-', '@', '\t', '\r']);
    let mark = if is_formula || text.starts_with(|first: char| first.is_ascii_digit()) { "'" } else { "" };
    quoted_cell(&format!("{mark}{text}"))
}

/// Returns a cell that a CSV parser reads as exactly `text`, quoted if necessary.
pub(crate) fn quoted_cell(text: &str) -> String {
    if text.contains([',', ';', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_neither_a_formula_nor_a_number_nor_two_cells() {
        let cells = ["acme", "=1+1", "007", "-a", "a,\"b\""].map(cell);
        assert_eq!(cells, ["acme", "'=1+1", "'007", "'-a", "\"a,\"\"b\"\"\""]);
    }
}
