//! Matches hosts against a list of proxy exceptions in the format of `NO_PROXY`.
//!
//! No standard defines this format. This module accepts the syntax that curl and Go have in common, plus Go's port
//! suffixes. Host names are never resolved.

use std::net::IpAddr;
use std::num::NonZeroU16;

/// Returns true if an entry of the list matches the host. Commas, semicolons or spaces separate the entries. A
/// malformed entry is ignored, because other programs share the variable and have their own syntax.
pub(super) fn list_matches(list: &str, host: &str, port: u16) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let list = list.to_ascii_lowercase();
    entries(&list).any(|entry| entry_matches(entry, &host, port))
}

/// Returns the first malformed entry, which cannot match any host.
pub(super) fn first_malformed(list: &str) -> Option<&str> {
    entries(list).find(|entry| !is_well_formed(entry))
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(|c: char| c == ',' || c == ';' || c.is_whitespace()).filter(|entry| !entry.is_empty())
}

fn is_well_formed(entry: &str) -> bool {
    let (pattern, port) = split_port(entry);
    if port.is_some_and(|port| port.parse::<NonZeroU16>().is_err()) {
        return false;
    }
    let network = pattern.replace(['[', ']'], "");
    let first = network.split_once('/').map_or(network.as_str(), |(first, _)| first);
    if let Ok(first) = first.parse() {
        return network_contains(&network, first);
    }
    let domain = pattern.trim_start_matches('*').trim_matches('.');
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    // An entry of only digits and dots is a mistyped IP address, not a host name.
    let is_name = domain.contains(|c: char| !c.is_ascii_digit() && c != '.');
    entry == "*" || (is_name && domain.split('.').all(is_label))
}

fn entry_matches(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    let (pattern, only_port) = split_port(entry);
    if only_port.is_some_and(|only| only.parse() != Ok(port)) {
        return false;
    }
    if let Ok(ip) = host.parse() {
        return network_contains(&pattern.replace(['[', ']'], ""), ip);
    }
    let domain = pattern.trim_start_matches('*').trim_matches('.');
    let before = host.strip_suffix(domain);
    !domain.is_empty() && before.is_some_and(|before| before.is_empty() || before.ends_with('.'))
}

fn split_port(entry: &str) -> (&str, Option<&str>) {
    match entry.rsplit_once(':') {
        // Without brackets, the port could be the last group of an IPv6 address.
        Some((pattern, port)) if pattern.ends_with(']') || !pattern.contains(':') => (pattern, Some(port)),
        _ => (entry, None),
    }
}

/// Returns true if `network` equals `ip`, or is a CIDR block such as `10.0.0.0/8` that contains `ip`.
fn network_contains(network: &str, ip: IpAddr) -> bool {
    let (first, length) = match network.split_once('/') {
        Some((first, length)) => (first, Some(length)),
        None => (network, None),
    };
    let (same_bits, all_bits) = match (first.parse(), ip) {
        (Ok(IpAddr::V4(first)), IpAddr::V4(ip)) => ((first.to_bits() ^ ip.to_bits()).leading_zeros(), u32::BITS),
        (Ok(IpAddr::V6(first)), IpAddr::V6(ip)) => ((first.to_bits() ^ ip.to_bits()).leading_zeros(), u128::BITS),
        _ => return false,
    };
    match length {
        Some(length) => length.parse::<u32>().is_ok_and(|length| same_bits >= length),
        None => same_bits >= all_bits,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_cover_their_hosts_and_no_others() {
        for (list, covered, other) in [
            ("hq.example", "hq.example", "xhq.example"),
            ("example", "hq.example", "example.org"),
            (".Example.", "HQ.example.", "counterexample"),
            ("*.example", "a.b.example", "example.a"),
            ("a, b;c\td,,", "d", "e"),
            ("hq:443,lab:444", "hq", "lab"),
            ("10.1.2.3", "10.1.2.3", "110.1.2.3"),
            ("2.3,10.1.2.4:443", "10.1.2.4", "10.1.2.3"),
            ("10.0.0.0/9", "10.127.0.1", "10.128.0.1"),
            ("0.0.0.0/0", "192.0.2.1", "::2"),
            ("::1", "0:0::1", "::2"),
            ("[::1]:443,[::2]:444", "::1", "::2"),
            ("fd00::/8", "fd12::1", "fe80::1"),
            ("10.0.0.0/33,10.0.0.0/x,<local>,.,a", "a", "10.0.0.0"),
        ] {
            assert!(list_matches(list, covered, 443), "{list} {covered}");
            assert!(!list_matches(list, other, 443), "{list} {other}");
        }
        assert!(list_matches("a,*", "10.0.0.1", 1));
        assert!(!list_matches("", "a", 1));
    }

    #[test]
    fn entries_that_can_cover_no_host_are_found() {
        let good = "*, HQ.example:443;.a_b. *.lan,,10.0.0.0/8,10.1.2.3:1,::1,[::1]:443,fd00::/8";
        assert_eq!(first_malformed(good), None);
        for bad in "10.0.0.0/33 10.0.0.0/x 10.1.2.300 10.* <local> . a..b a/8 hq:0 hq:https http://hq *:443".split(' ')
        {
            assert_eq!(first_malformed(&format!("{good},{bad},a")), Some(bad));
        }
    }
}
