//! Helpers for text input and output: decoding of text files, hexadecimal digits, and quoting for shells and terminals.

mod decode;
mod hex;
mod quote;

pub use decode::{ByteOrder, DecodeError, Decoded, decode};
pub use hex::{Hex, hex, parse_hex};
pub use quote::{is_unprintable, printable, printable_json, printable_lines, shell_word};
