//! Invariants of the search for a token in arbitrary text.

use glocal_enroll::Token;

/// Checks one input. Returns 1 if it has a token.
pub(crate) fn check(data: &[u8]) -> usize {
    let Ok(token) = String::from_utf8_lossy(data).parse::<Token>() else { return 0 };
    let printed = token.to_string();
    // Users paste it into a shell, and commands print its address.
    assert!(printed.bytes().all(|byte| byte.is_ascii_alphanumeric() || b",:._-+/=[]".contains(&byte)), "{printed}");
    for text in [format!("$ glocal join '{printed}'\r\n"), printed] {
        assert_eq!(text.parse().as_ref(), Ok(&token), "{text}");
    }
    1
}
