//! Cells of CSV files that people open in a spreadsheet.

/// Returns a cell that stays text. A spreadsheet would take `-1+2` for a formula, and `007` or `1e5` for a number.
pub(crate) fn cell(text: &str) -> String {
    let is_formula = text.starts_with(['=', '+', '-', '@', '\t', '\r']);
    let mark = if is_formula || text.starts_with(|first: char| first.is_ascii_digit()) { "'" } else { "" };
    if text.contains([',', ';', '"', '\n', '\r']) {
        format!("\"{mark}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{mark}{text}")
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
