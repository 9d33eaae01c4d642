//! Tokens: one line that lets a machine join a fabric.
//!
//! The format is `glocal1,<host>:<port>,<region>,<pin>,<secret>`. The pin is the SHA-256 of the controller's public key
//! in base64, as `curl --pinnedpubkey` expects it. A token with a host name or an IPv4 address needs no quoting in a
//! shell.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::access::identity::KeyId;
use glocal_core::name::{HostPort, Label};
use glocal_core::text::{hex, parse_hex};

use self::pasted::Pasted;

mod pasted;

const PREFIX: &str = "glocal";
const VERSION: &str = "1";
/// Number of hex digits in a secret.
const SECRET_DIGITS: usize = 32;
/// Number of hex digits in a token's id.
const ID_DIGITS: usize = 12;

/// A token for `glocal join`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// Address of the controller's `single_port` or `enroll_port`.
    pub controller: HostPort,
    /// Region whose CA issues the certificate.
    pub region: Label,
    /// Public key of the controller.
    pub pin: KeyId,
    /// Password of the request.
    pub secret: Secret,
}

/// The 128 random bits of a token. `Debug` hides them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(pub [u8; 16]);

impl Secret {
    /// Parses 32 hex digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        parse_hex(text)?.try_into().ok().map(Self)
    }

    /// Returns the secret in hex digits.
    #[must_use]
    pub fn reveal(&self) -> String {
        hex(&self.0)
    }

    /// Returns the SHA-256 of the secret in hex digits. The controller stores only this.
    #[must_use]
    pub fn digest(&self) -> String {
        hex(&glocal_pki::sha256(&self.0))
    }

    /// Returns the public id of the token, which is the start of its digest.
    #[must_use]
    pub fn id(&self) -> String {
        Self::id_of(&self.digest()).to_owned()
    }

    /// Returns the id of the token with this digest.
    #[must_use]
    pub fn id_of(digest: &str) -> &str {
        digest.get(..ID_DIGITS).unwrap_or(digest)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.id())
    }
}

/// Reason why a text is not a token. The error never quotes the text, which may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not contain the prefix of a token.
    #[error("this is no token; a token is one line that begins with 'glocal1,'")]
    NoToken,
    /// The token has a later version.
    #[error("a later release made this token: upgrade glocal")]
    Newer,
    /// A part of the token is missing or invalid.
    #[error("the token's {0} is damaged or cut off; copy the whole line")]
    Damaged(&'static str),
    /// The text contains several different tokens.
    #[error("the text has several tokens; pass only one")]
    Several,
}

impl Token {
    /// Returns the pin in base64.
    #[must_use]
    pub fn pin_base64(&self) -> String {
        BASE64_STANDARD.encode(self.pin.0)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { controller, region, secret, .. } = self;
        write!(f, "{PREFIX}{VERSION},{controller},{region},{},{}", self.pin_base64(), secret.reveal())
    }
}

impl FromStr for Token {
    type Err = TokenError;

    /// Finds the one token in a text, such as a message from a chat.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let pasted = Pasted::new(text);
        let mut found = Err(TokenError::NoToken);
        // Ignore the case of the prefix, because phones capitalise the first letter of a message.
        for (start, _) in pasted.text.to_ascii_lowercase().match_indices(PREFIX) {
            // A valid token takes precedence over errors, and a specific error over `NoToken`.
            match (&found, token_at(&pasted, start + PREFIX.len())) {
                (Ok(first), Ok(next)) if *first != next => return Err(TokenError::Several),
                (Ok(_), _) | (_, Err(TokenError::NoToken)) => {}
                (Err(_), next) => found = next,
            }
        }
        found
    }
}

/// Parses the token whose version is at `start`.
fn token_at(pasted: &Pasted, start: usize) -> Result<Token, TokenError> {
    // The version, the address, the region, the pin, and the secret with the rest of the text.
    const PARTS: usize = 5;

    let mut parts = pasted.text.get(start..).unwrap_or_default().splitn(PARTS, ',');
    let version = parts.next().unwrap_or_default();
    if version != VERSION {
        let is_later = version.parse::<u32>().is_ok_and(|version| version > 1) && parts.next().is_some();
        return Err(if is_later { TokenError::Newer } else { TokenError::NoToken });
    }
    let mut next = || parts.next().unwrap_or_default();
    let controller = HostPort::parse(next()).map_err(|_| TokenError::Damaged("address"))?;
    let region = Label::parse(next()).map_err(|_| TokenError::Damaged("region"))?;
    let pin = BASE64_STANDARD.decode(next()).ok().and_then(|bytes| bytes.try_into().ok());
    let pin = KeyId(pin.ok_or(TokenError::Damaged("pin"))?);
    let rest = next();
    let end = pasted.text.len() - rest.len() + SECRET_DIGITS;
    match rest.get(..SECRET_DIGITS).and_then(Secret::parse) {
        Some(secret) if pasted.is_end_of_word(end) => Ok(Token { controller, region, pin, secret }),
        _ => Err(TokenError::Damaged("secret")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const EXAMPLE: &str =
        "glocal1,hq.example:32020,plant,BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=,000102030405060708090a0b0c0d0e0f";

    #[test]
    fn the_first_version_keeps_its_form() {
        let token: Token = EXAMPLE.parse().unwrap();
        assert_eq!(token.pin, KeyId([7; 32]));
        assert_eq!(token.secret.0, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);
        assert_eq!(token.secret.id(), "be45cb2605bf");
        assert_eq!(token.to_string(), EXAMPLE);
        assert!(!format!("{token:?}").contains(&token.secret.reveal()));
    }

    #[test]
    fn a_token_survives_mail_and_editors() {
        let (start, end) = EXAMPLE.split_at(50);
        let pasted = format!("\u{feff} '{start}\r\n  {end}'\r\n");
        assert_eq!(pasted.parse::<Token>(), EXAMPLE.parse());
    }

    #[test]
    fn a_token_is_found_in_the_text_of_a_chat() {
        let forms = [
            "`TOKEN`",
            "```sh\nTOKEN\n```",
            "\u{201c}TOKEN\u{201d}",
            "\u{201e}TOKEN\u{201c}",
            "> TOKEN",
            "$ sudo glocal join TOKEN --name press",
            "glocal join glocal1,… is the form. Yours: TOKEN.",
            "TOKEN and be quick",
            "\u{200b}TOKEN\u{200b}",
            "Grüße! (**TOKEN**), <TOKEN>",
            "GLOCAL_TOKEN=TOKEN;",
            r#"{"id":"be45cb2605bf","token":"TOKEN","uses":1}"#,
        ];
        for form in forms {
            assert_eq!(form.replace("TOKEN", EXAMPLE).parse::<Token>(), EXAMPLE.parse(), "{form}");
        }
        for at in 0..EXAMPLE.len() {
            for gap in ["\u{200b}", "\u{ad}", "\r\n> > ", " \\\n  ", "\u{a0}"] {
                let broken = format!("{}{gap}{}", &EXAMPLE[..at], &EXAMPLE[at..]);
                assert_eq!(broken.parse::<Token>(), EXAMPLE.parse(), "{broken}");
            }
        }
        assert_eq!(EXAMPLE.replace("glocal", "Glocal").parse::<Token>(), EXAMPLE.parse());
        let with_hyphen = EXAMPLE.replace("plant", "plant-a");
        assert_eq!(with_hyphen.replace('-', "\u{2011}").parse::<Token>(), with_hyphen.parse());
    }

    #[test]
    fn an_unclear_text_is_refused_with_its_cause() {
        let other = EXAMPLE.replace("0e0f", "0e0e");
        assert_eq!(format!("{EXAMPLE}\n{other}").parse::<Token>(), Err(TokenError::Several));
        assert_eq!(format!("{EXAMPLE}0").parse::<Token>(), Err(TokenError::Damaged("secret")));
        assert_eq!(format!("`{}`.", &EXAMPLE[..100]).parse::<Token>(), Err(TokenError::Damaged("secret")));
        assert_eq!(EXAMPLE.replace("hq", "hüq").parse::<Token>(), Err(TokenError::Damaged("address")));
        assert_eq!("welcome to glocal, Anna".parse::<Token>(), Err(TokenError::NoToken));
    }

    #[test]
    fn no_beginning_of_a_token_is_a_token() {
        for end in 0..EXAMPLE.len() {
            assert!(EXAMPLE[..end].parse::<Token>().is_err(), "{end}");
        }
        assert_eq!(EXAMPLE.replace("glocal1", "glocal2").parse::<Token>(), Err(TokenError::Newer));
    }

    proptest! {
        #[test]
        fn a_changed_token_is_refused_or_read_back(at in 0..EXAMPLE.len(), cut in 0..4usize, text in ".{0,6}") {
            let changed = format!("{}{text}{}", &EXAMPLE[..at], EXAMPLE.get(at + cut..).unwrap_or_default());
            if let Ok(token) = changed.parse::<Token>() {
                prop_assert_eq!(token.to_string().parse::<Token>(), Ok(token));
            }
        }
    }
}
