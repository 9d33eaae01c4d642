//! Estimates the memory that a JSON body will need, before it is parsed. A size limit is not enough, because seven
//! bytes of text can become an object of 600 bytes.

use crate::limits::HTTP_JSON_OBJECT_VALUES;

/// Returns an upper bound for the number of values in `text`, in which an object counts as [`HTTP_JSON_OBJECT_VALUES`].
pub(crate) fn count_values(text: &[u8]) -> usize {
    let mut values = 1;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'{' => values += HTTP_JSON_OBJECT_VALUES,
            b'[' | b',' => values += 1,
            b'"' => skip_string(&mut bytes),
            _ => {}
        }
    }
    values
}

/// Advances `bytes` past the closing quote of a string.
fn skip_string(bytes: &mut std::slice::Iter<'_, u8>) {
    while bytes.find(|byte| matches!(byte, b'"' | b'\\')) == Some(&b'\\') {
        bytes.next();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_in_strings_is_not_counted() {
        for (text, values) in [
            ("7", 1),
            ("[1, 2, [3]]", 5),
            (r#"{"a": 1, "b": {}}"#, 2 + 2 * HTTP_JSON_OBJECT_VALUES),
            (r#"["{,[", "\",{", "\\", 1]"#, 5),
            (r#"["no end,\"#, 2),
        ] {
            assert_eq!(count_values(text.as_bytes()), values, "{text}");
        }
    }
}
