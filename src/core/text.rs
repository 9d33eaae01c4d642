//! Text at the boundary of the program: files as editors save them, hexadecimal digits, and users' text in shells and terminals.

mod decode;
mod hex;
mod quote;

pub use decode::{ByteOrder, DecodeError, Decoded, decode};
pub use hex::{Hex, hex, parse_hex};
pub use quote::{is_unprintable, printable, printable_json, printable_lines, shell_word};
