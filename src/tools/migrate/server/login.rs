//! Authenticates to the NATS server with a password, a token, or an NKey with or without a JWT.

use std::fmt;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use data_encoding::BASE32_NOPAD;
use serde_json::{Value, json};

use super::SetupError;

/// First byte of the public key of a user. It makes the text begin with `U`.
const USER_PREFIX: u8 = 20 << 3;
/// Number of bytes in a decoded seed before its key.
const SEED_PREFIX_BYTES: usize = 2;
/// Generator polynomial of CRC-16/XMODEM.
const CRC_POLYNOMIAL: u16 = 0x1021;

/// Proof of identity for the server.
pub enum Login {
    /// None, or only the certificate of TLS.
    None,
    /// User with a password.
    Password {
        /// Name of the user.
        user: String,
        /// Password.
        password: String,
    },
    /// Token.
    Token(String),
    /// NKey, with its JWT if the server is run by an operator.
    Key {
        /// Key that signs the server's nonce.
        key: Box<Ed25519KeyPair>,
        /// JWT of the user.
        jwt: Option<String>,
    },
}

impl Login {
    /// Reads a `.creds` file, or a file with the seed of an NKey.
    ///
    /// # Errors
    /// [`SetupError::Seed`].
    pub fn of_credentials(text: &str) -> Result<Self, SetupError> {
        let seed = text.split_whitespace().filter(|word| word.starts_with("SU")).find_map(read_seed);
        let key = seed.and_then(|seed| Ed25519KeyPair::from_seed_unchecked(&seed).ok()).ok_or(SetupError::Seed)?;
        // A JWT has three parts, and begins with `ey`, the base64 of `{"`.
        let jwt = text.split_whitespace().find(|word| word.starts_with("ey") && word.split('.').count() == 3);
        Ok(Self::Key { key: Box::new(key), jwt: jwt.map(str::to_owned) })
    }

    /// Returns the keys of `CONNECT`. `nonce` is from the server's `INFO`.
    pub(super) fn connect_fields(&self, nonce: &str) -> Value {
        match self {
            Self::None => json!({}),
            Self::Password { user, password } => json!({ "user": user, "pass": password }),
            Self::Token(token) => json!({ "auth_token": token }),
            Self::Key { key, jwt } => {
                let signature = URL_SAFE_NO_PAD.encode(key.sign(nonce.as_bytes()));
                match jwt {
                    Some(jwt) => json!({ "jwt": jwt, "sig": signature }),
                    None => json!({ "nkey": encode_public_key(key), "sig": signature }),
                }
            }
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

/// Decodes a seed: two bytes of prefixes, the key, and a checksum.
fn read_seed(word: &str) -> Option<[u8; 32]> {
    let bytes = BASE32_NOPAD.decode(word.as_bytes()).ok()?;
    let (checked, checksum) = bytes.split_last_chunk::<2>()?;
    if crc16(checked) != u16::from_le_bytes(*checksum) {
        return None;
    }
    checked.get(SEED_PREFIX_BYTES..)?.try_into().ok()
}

fn encode_public_key(key: &Ed25519KeyPair) -> String {
    let mut bytes = vec![USER_PREFIX];
    bytes.extend(key.public_key().as_ref());
    bytes.extend(crc16(&bytes).to_le_bytes());
    BASE32_NOPAD.encode(&bytes)
}

/// Returns the CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    let mut crc: u16 = 0;
    for byte in bytes {
        crc ^= u16::from(*byte) << u8::BITS;
        for _ in 0..u8::BITS {
            let has_top_bit = crc & 0x8000 != 0;
            crc = if has_top_bit { (crc << 1) ^ CRC_POLYNOMIAL } else { crc << 1 };
        }
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed_text() -> String {
        let mut bytes = [&[0x95, 0][..], &[7; 32]].concat();
        bytes.extend(crc16(&bytes).to_le_bytes());
        BASE32_NOPAD.encode(&bytes)
    }

    #[test]
    fn credentials_give_a_jwt_or_a_public_key_and_a_mistyped_seed_is_refused() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        let seed = seed_text();
        let creds = format!("-----BEGIN NATS USER JWT-----\r\neyJ0.eyJq.c2ln\r\n------END\r\n-----BEGIN\r\n{seed}\r\n");
        let keys = Login::of_credentials(&creds).unwrap().connect_fields("nonce");
        assert_eq!((&keys["jwt"], &keys["nkey"]), (&json!("eyJ0.eyJq.c2ln"), &Value::Null));
        let alone = Login::of_credentials(&seed).unwrap().connect_fields("nonce");
        assert!(alone["nkey"].as_str().unwrap().starts_with('U'));
        assert_eq!(alone["sig"], keys["sig"]);
        let mistyped = format!("{}X{}", &seed[..9], &seed[10..]);
        assert_eq!(Login::of_credentials(&mistyped).unwrap_err(), SetupError::Seed);
    }
}
