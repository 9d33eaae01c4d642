//! Decides which web pages may open a WebSocket. Applications other than browsers also send an `Origin`, but need no
//! entry in the list.

use glocal_net::websocket::Caller;

/// Entry of the list that admits every page.
const ANY: &str = "*";
/// Origin that libraries for microcontrollers send. No page that is loaded from a network has it.
const FILE: &str = "file://";

/// Normalises an entry of the list to the form that clients send.
///
/// # Errors
/// The rule that the text breaks.
pub fn parse_origin(text: &str) -> Result<String, String> {
    let text = text.to_ascii_lowercase();
    let is_word = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_word || [ANY, FILE].contains(&text.as_str()) {
        return Ok(text);
    }
    let parts =
        text.trim_end_matches('/').split_once("://").filter(|(_, host)| !host.is_empty() && !host.contains(['/', '*']));
    let Some((scheme, host)) = parts else {
        return Err("an origin has a scheme and one host, such as https://panel.example; or it is null, or * for all"
            .to_owned());
    };
    Ok(format!("{scheme}://{}", without_usual_port(scheme, host)))
}

/// Returns the first origin of a request that is neither listed, nor that of a non-browser application.
pub(super) fn foreign<'r>(caller: Caller<'r>, listed: &[String]) -> Option<&'r [u8]> {
    let is_allowed = |origin: &str| {
        let entry = parse_origin(origin).unwrap_or_default();
        entry == FILE || is_own(origin, caller) || listed.iter().any(|one| one == ANY || *one == entry)
    };
    caller.origins.iter().copied().find(|origin| !is_allowed(&String::from_utf8_lossy(origin)))
}

/// Returns true if the origin is the address that the client has dialled, which paho sends. The proxy serves no web
/// page, so no page can have this origin.
fn is_own(origin: &str, caller: Caller<'_>) -> bool {
    let address = match origin.split_once("://") {
        Some((_, address)) => address,
        None => origin,
    };
    // A reverse proxy often passes the host on without its port.
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => address,
    };
    let mut dialled = caller.forwarded_hosts.iter().chain([&caller.host]);
    dialled.any(|dialled| [address, host].iter().any(|candidate| candidate.as_bytes().eq_ignore_ascii_case(dialled)))
}

fn without_usual_port<'h>(scheme: &str, host: &'h str) -> &'h str {
    host.strip_suffix(if matches!(scheme, "https" | "wss") { ":443" } else { ":80" }).unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(origin: &str, host: &str, listed: &[&str]) -> bool {
        let listed = Vec::from_iter(listed.iter().map(|text| parse_origin(text).unwrap()));
        foreign(Caller { origins: &[origin.as_bytes()], host: host.as_bytes(), forwarded_hosts: &[] }, &listed)
            .is_none()
    }

    #[test]
    fn programs_need_no_entry_and_pages_do() {
        for (origin, host) in
            [("file://", "a:9"), ("http://a:9", "a:9"), ("https://a:8443", "a"), ("ws://[::1]:9", "[::1]")]
        {
            assert!(admits(origin, host, &[]), "{origin}");
        }
        for origin in ["null", "http://a:3000", "https://a", "https://evil.example", "arduino"] {
            assert!(!admits(origin, "a:9", &["https://panel.example"]), "{origin}");
            assert!(admits(origin, "a:9", &[origin]) && admits(origin, "a:9", &["*"]), "{origin}");
        }
        assert!(admits("https://panel.example:443", "a:9", &["HTTPS://panel.example/"]));
        assert!(parse_origin("panel.example").is_err() && parse_origin("https://*.example").is_err());
    }
}
