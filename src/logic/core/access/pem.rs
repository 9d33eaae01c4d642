//! Checks for PEM files (RFC 7468) that explain why a parser would not read them.
//!
//! Parsers silently skip text outside of a block. So a certificate gets lost if a byte order mark precedes it, or if
//! its first line is joined to the last line of another block. [`certificates`] and [`private_key`] return a text
//! without byte order marks for the parser, and report the other cases.
//!
//! Two further checks protect private keys: one of a file's mode, and one for a key that was given in place of a path.

use crate::text::{DecodeError, decode};

/// Returns true if a file's mode is world-readable or world-writable. Such a file must not hold a private key.
///
/// The group bits are ignored: volume managers share secrets through a group, and an ACL shows its mask there.
#[must_use]
pub const fn is_world_accessible(mode: u32) -> bool {
    const OTHERS_READ_WRITE: u32 = 0o006;
    mode & OTHERS_READ_WRITE != 0
}

/// Returns true if a text that should be a path looks like the contents of a key file: PEM, PEM in base64, or the body
/// of a PEM block. Such a text must not appear in an error.
#[must_use]
pub fn looks_like_key(text: &str) -> bool {
    /// Length of the shortest key in base64, one for Ed25519.
    const KEY_BYTES_MIN: usize = 64;
    let text = text.trim();
    let is_base64 = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/= \r\n".contains(&byte));
    // In base64, DER begins with "M", and the dashes of PEM with "LS0t".
    let begins_like_key = text.starts_with('M') || text.starts_with("LS0t");
    text.contains("-----BEGIN ") || (is_base64 && begins_like_key && text.len() >= KEY_BYTES_MIN)
}

/// Error in a PEM text. Lines count from 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The bytes are not text.
    #[error("is not a PEM file: {0}")]
    NotText(DecodeError),
    /// The bytes are DER.
    #[error(
        "is in binary form: convert it to PEM, for example by `openssl x509 -inform der` or `openssl pkey -inform der`"
    )]
    Binary,
    /// A block begins in the line in which the previous one ends.
    #[error("joins two blocks in line {0}: put a line break after '-----END …-----'")]
    Joined(usize),
    /// A block does not begin at the start of its line.
    #[error("has text or blanks before '-----BEGIN' in line {0}: remove them")]
    Indented(usize),
    /// There is text after the first line of a block, in the same line.
    #[error("has text after '-----BEGIN …-----' in line {0}: put a line break there")]
    Unbroken(usize),
    /// A block has no end.
    #[error("has no end of the block that begins in line {0}: the file is cut short, or two files were mixed")]
    Endless(usize),
    /// The private key has a passphrase.
    #[error(
        "has an encrypted private key in line {0}: write it without a passphrase by `openssl pkey`, and protect the file by its mode"
    )]
    Encrypted(usize),
    /// There is no certificate, or no private key.
    #[error("holds no {0} in PEM form")]
    Missing(&'static str),
}

/// Decodes a file, and checks that a parser will find every certificate in the returned text, and that there is one.
///
/// # Errors
/// The first error in the text.
pub fn certificates(bytes: &[u8]) -> Result<String, PemError> {
    let text = text_of(bytes)?;
    let has_certificate = blocks(&text)?.iter().any(|block| block.label == "CERTIFICATE");
    if has_certificate { Ok(text) } else { Err(PemError::Missing("certificate")) }
}

/// Decodes a file, and checks that a parser will find a private key in the returned text.
///
/// # Errors
/// The first error in the text.
pub fn private_key(bytes: &[u8]) -> Result<String, PemError> {
    let text = text_of(bytes)?;
    let blocks = blocks(&text)?;
    let keys = || blocks.iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
    if keys().any(|key| !key.is_encrypted) {
        return Ok(text);
    }
    match keys().next() {
        Some(key) => Err(PemError::Encrypted(key.line)),
        None => Err(PemError::Missing("private key")),
    }
}

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// PEM block, with the number of its first line.
struct Block {
    label: String,
    line: usize,
    is_encrypted: bool,
}

fn text_of(bytes: &[u8]) -> Result<String, PemError> {
    // DER begins with the tag of a sequence (0x30) and a length. A length in long form (0x80 or more) is not valid
    // after that byte in ASCII text.
    match (bytes, decode(bytes)) {
        ([0x30, 0x80..=0xff, ..], _) | ([0x30, ..], Err(_)) => Err(PemError::Binary),
        (_, Err(error)) => Err(PemError::NotText(error)),
        (_, Ok(decoded)) => Ok(decoded.text),
    }
}

/// Lists the PEM blocks of a text, and reports the first boundary line that a parser would miss.
fn blocks(text: &str) -> Result<Vec<Block>, PemError> {
    let mut blocks: Vec<Block> = Vec::new();
    // True while the last block has had no end line.
    let mut is_inside_block = false;
    for (line, number) in text.lines().zip(1..) {
        if let Some((before, after)) = line.split_once(BEGIN) {
            let label = begin_label(before, after, number)?;
            if is_inside_block && let Some(open) = blocks.last() {
                return Err(PemError::Endless(open.line));
            }
            is_inside_block = true;
            let is_encrypted = label.starts_with("ENCRYPTED");
            blocks.push(Block { label: label.to_owned(), line: number, is_encrypted });
        } else if is_inside_block && let Some(open) = blocks.last_mut() {
            let after_label = line.strip_prefix(END).and_then(|rest| rest.strip_prefix(open.label.as_str()));
            is_inside_block = !after_label.is_some_and(|rest| rest.starts_with(DASHES));
            // The legacy format (RFC 1421) declares its encryption in a header.
            open.is_encrypted |= line.starts_with("Proc-Type:") && line.contains("ENCRYPTED");
        }
    }
    if is_inside_block && let Some(open) = blocks.last() {
        return Err(PemError::Endless(open.line));
    }
    Ok(blocks)
}

/// Checks the text `before` and `after` [`BEGIN`] in a line, and returns the block's label.
fn begin_label<'t>(before: &str, after: &'t str, line: usize) -> Result<&'t str, PemError> {
    if before.starts_with(END) {
        return Err(PemError::Joined(line));
    }
    if !before.is_empty() {
        return Err(PemError::Indented(line));
    }
    let (label, rest) = after.split_once(DASHES).ok_or(PemError::Unbroken(line))?;
    if rest.trim().is_empty() { Ok(label) } else { Err(PemError::Unbroken(line)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nMIIB\n-----END PRIVATE KEY-----\n";

    #[test]
    fn ordinary_files_of_many_tools_are_read() {
        let two = format!("{CERTIFICATE}{CERTIFICATE}");
        let texts = [
            two.clone(),
            two.replace('\n', "\r\n"),
            two.replace('\n', "\r"),
            two.trim_end().to_owned(),
            two.replace("-----\n", "-----  \n"),
            format!("Bag Attributes\n    friendlyName: x\n{CERTIFICATE}\nCertificate:\n  Data: é\n{CERTIFICATE}"),
            format!("{KEY}{CERTIFICATE}"),
        ];
        for text in texts {
            assert!(certificates(text.as_bytes()).is_ok(), "{text}");
        }
        let windows = format!("\u{feff}{CERTIFICATE}").replace('\n', "\r\n").repeat(2);
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [windows.as_bytes(), &utf16] {
            assert_eq!(certificates(bytes).as_ref(), Ok(&two));
        }
        let curve = "-----BEGIN EC PARAMETERS-----\nBggq\n-----END EC PARAMETERS-----\n";
        let classic = KEY.replace("PRIVATE", "EC PRIVATE");
        for text in [KEY.to_owned(), format!("{curve}{classic}"), format!("{CERTIFICATE}{KEY}")] {
            assert_eq!(private_key(text.as_bytes()).as_ref(), Ok(&text));
        }
    }

    #[test]
    fn text_that_a_parser_would_skip_is_reported() {
        let two = format!("{CERTIFICATE}{CERTIFICATE}");
        let cases = [
            (vec![0x30, 0x2e, 2, 1, 0], PemError::Binary),
            (vec![0x30, 0x82, 1, 1], PemError::Binary),
            (two.encode_utf16().flat_map(u16::to_le_bytes).collect(), PemError::NotText(DecodeError { line: 1 })),
            (two.replace("-----\n-----", "----------").into_bytes(), PemError::Joined(3)),
            (two.replace("-----BEGIN", "  -----BEGIN").into_bytes(), PemError::Indented(1)),
            (CERTIFICATE.replace('\n', "\\n").into_bytes(), PemError::Unbroken(1)),
            (two.as_bytes()[..two.len() - 20].to_vec(), PemError::Endless(4)),
            (CERTIFICATE.replace("END CERTIFICATE", "END PRIVATE KEY").into_bytes(), PemError::Endless(1)),
            (KEY.as_bytes().to_vec(), PemError::Missing("certificate")),
            (Vec::new(), PemError::Missing("certificate")),
        ];
        for (text, expected) in cases {
            assert_eq!(certificates(&text), Err(expected), "{}", String::from_utf8_lossy(&text));
        }
    }

    #[test]
    fn a_key_with_a_passphrase_is_named() {
        let classic = KEY.replace("PRIVATE", "RSA PRIVATE").replace("MIIB", "Proc-Type: 4,ENCRYPTED\n\nMIIB");
        for text in [KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), classic] {
            assert_eq!(private_key(text.as_bytes()), Err(PemError::Encrypted(1)), "{text}");
        }
        assert_eq!(private_key(CERTIFICATE.as_bytes()), Err(PemError::Missing("private key")));
    }
}
