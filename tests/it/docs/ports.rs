//! Free ports in place of those that the documents name, so that documents run beside each other and beside a real
//! broker.
//!
//! A document may use [`BROKERS`] and [`OTHERS`]. Its commands get the free ports, and its output gets the named ones
//! back.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// Values of `--port`. Each broker also has the ports at [`OFFSETS`] from it.
const BROKERS: [u16; 4] = [32010, 32110, 32210, 32310];
const OFFSETS: [u16; 3] = [0, 1, 70];
/// Ports for enrolment, NATS, HTTP and MQTT. Consecutive ports stay consecutive, as the tenants of `glocal dev` need.
const OTHERS: [u16; 11] = [32020, 32120, 4222, 4223, 4224, 4225, 8443, 8883, 8884, 1883, 1884];
/// Commands with their default ports, which must become arguments before they can be replaced.
const DEFAULTS: [(&str, &str); 5] = [
    ("glocal init", "--port 32010"),
    ("glocal init", "--nats-port 4222"),
    ("glocal init", "--enroll-port 32020"),
    ("glocal dev", "--port 4222"),
    ("glocal dev", "--mqtt-port 1883"),
];
/// Neither the system nor `free_ports` in `run/lib.sh` hands out these ports.
const RANGE: Range<u16> = 12000..20000;
const BLOCK_SIZE: usize = 100;

/// A block of ports for one document.
pub(super) struct Ports {
    /// Each port of the documents, with its replacement.
    pairs: Vec<(u16, u16)>,
    /// A listener on the block's first port keeps other tests from taking the block.
    _claim: TcpListener,
}

impl Ports {
    pub(super) fn claim() -> Self {
        RANGE.step_by(BLOCK_SIZE).find_map(Self::claim_at).expect("a free block of ports")
    }

    fn claim_at(first: u16) -> Option<Self> {
        let claim = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        let mut pairs = Vec::new();
        for (named, free) in BROKERS.into_iter().zip((first + 1..).step_by(2)) {
            pairs.extend(OFFSETS.map(|offset| (named + offset, free + offset)));
        }
        pairs.extend(OTHERS.into_iter().zip(first + 20..));
        let is_free = |port| {
            let address = (Ipv4Addr::LOCALHOST, port);
            TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
        };
        pairs.iter().all(|(_, free)| is_free(*free)).then_some(Self { pairs, _claim: claim })
    }

    /// Returns a command with free ports.
    pub(super) fn in_command(&self, command: &str) -> String {
        let mut command = command.to_owned();
        for (name, default) in DEFAULTS {
            let (flag, _) = default.split_once(' ').unwrap();
            if !command.contains(flag) {
                command = command.replace(name, &format!("{name} {default}"));
            }
        }
        replace_numbers(&command, |port| self.pairs.iter().find(|pair| pair.0 == port).map(|pair| pair.1))
    }

    /// Returns an output with the ports that the documents name.
    pub(super) fn in_output(&self, output: &str) -> String {
        replace_numbers(output, |port| self.pairs.iter().find(|pair| pair.1 == port).map(|pair| pair.0))
    }
}

fn replace_numbers(text: &str, replacement: impl Fn(u16) -> Option<u16>) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric();
    let mut replaced = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        match word.parse().ok().and_then(&replacement) {
            Some(port) => replaced.push_str(&piece.replacen(word, &port.to_string(), 1)),
            None => replaced.push_str(piece),
        }
    }
    replaced
}

#[test]
fn documents_share_no_port() {
    let [one, other] = [Ports::claim(), Ports::claim()];
    assert!(one.pairs.iter().all(|(_, port)| other.pairs.iter().all(|pair| pair.1 != *port)));
    let text = "localhost:32010, 4222 and 142220";
    assert!(one.in_command(text).ends_with(" and 142220") && !one.in_command(text).contains("32010"));
    assert_eq!(one.in_output(&one.in_command(text)), text);
    let init = one.in_output(&one.in_command("glocal init --nats-port 4223"));
    assert_eq!(init, "glocal init --enroll-port 32020 --port 32010 --nats-port 4223");
}
