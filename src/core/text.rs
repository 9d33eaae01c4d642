//! Text at the boundary of the program: files as editors save them, and users' text in shells and terminals.

mod decode;
mod quote;

pub use decode::{ByteOrder, DecodeError, Decoded, decode};
pub use quote::{is_unprintable, printable, printable_json, printable_lines, shell_word};
