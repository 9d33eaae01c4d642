//! Opens the files in `tests/samples`, which released binaries wrote, and compares their contents.

mod applies;
mod bundles;
mod cell;
mod database;
mod dev;
mod device;
mod devices;
mod directories;
mod factory;
mod features;
mod frames;
mod joined;
mod rekey;
mod relay;
mod remote;
mod running;
mod sealed;
mod sessions;
mod sites;
mod streams;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use glocal_core::text::{hex, parse_hex};
use glocal_core::time::UnixTime;
use serde_json::Value;
use tempfile::TempDir;

use crate::tidy::root;

/// The released commits, oldest first.
const RELEASES: &str = include_str!("../samples/releases.txt");
/// The earlier of the two releases 0.1.0, without streams, whose bundles have the first layout.
const V0_1_EARLY: &str = "ccba7be";
/// The first release with streams.
const V0_1: &str = "5abe148";
/// The first release with buckets, sealing, a controller and cells.
const V0_5: &str = "b3699769";
/// The first release with sites, grants for requests, MQTT and tunnels.
const V0_6: &str = "1dc15fc1";
/// The first release with stored MQTT sessions, backups, rekeys and forwards.
const V0_7: &str = "c5ed14a7";
/// The first release with streams at every site, closed tenants, records of usage, readable exports and logins.
const V0_8: &str = "80bb7c47";
/// The first release with confined sites, origin headers, rules by purpose and the SQL table.
const V0_9: &str = "2f4f4789";
/// The first release with quarantines, edge rates, grace periods and moves of the hub.
const V0_10: &str = "a70f778f";
/// The first release with stated lines, drained relays and `glocal dev`.
const V0_11: &str = "de8feb65";

/// Fields of answers that depend on the time of the question.
const VOLATILE: [&str; 2] = ["ts", "pause_remaining"];

/// PKCS #8 up to the 32 secret bytes.
const ED25519_PREFIX: &str = "302e020100300506032b657004220420";
const P256_PREFIX: &str = "3041020100301306072a8648ce3d020106082a8648ce3d030107042730250201010420";

/// Copy of the fabric directory of one release, with its keys.
struct Sample {
    release: String,
    /// Time at which the release stopped its brokers.
    now: UnixTime,
    copy: TempDir,
}

impl Sample {
    fn of(release: &str) -> Self {
        Self::copied(release, "fabric", "keys.txt")
    }

    /// Returns the sample in a further folder, such as `cell` or `sites`.
    fn further(release: &str, name: &str) -> Self {
        Self::copied(release, name, &format!("{name}-keys.txt"))
    }

    fn copied(release: &str, folder: &str, keys: &str) -> Self {
        let copy = tempfile::tempdir().unwrap();
        let copied = Command::new("cp").arg("-R").arg(saved(release, folder).join(".")).arg(copy.path()).status();
        assert!(copied.unwrap().success());
        for line in saved_text(release, keys).lines() {
            let (kind, path) = line.split_once(' ').unwrap();
            let file = copy.path().join(path);
            std::fs::write(&file, key_text(kind, path)).unwrap();
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        }
        let now = UnixTime(saved_text(release, "clock.txt").trim().parse().unwrap());
        Self { release: release.to_owned(), now, copy }
    }

    /// Returns the samples of all releases.
    fn all() -> Vec<Self> {
        releases().iter().map(|release| Self::of(release)).collect()
    }

    /// Puts a saved store into a broker's `state_dir`.
    fn unpack(&self, archive: &str, state_dir: &str) {
        let archive = saved(&self.release, &format!("{archive}.tar.gz"));
        let unpacked = Command::new("tar").arg("-xzf").arg(archive).current_dir(self.path(state_dir)).status();
        assert!(unpacked.unwrap().success());
    }

    fn is_since(&self, first: &str) -> bool {
        since(first).contains(&self.release.as_str())
    }

    fn dir(&self) -> &Path {
        self.copy.path()
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir().join(file)
    }
}

fn releases() -> Vec<String> {
    RELEASES.lines().map(str::to_owned).collect()
}

/// Returns this release and all later ones.
fn since(first: &str) -> Vec<&'static str> {
    let later: Vec<_> = RELEASES.lines().skip_while(|release| *release != first).collect();
    assert!(!later.is_empty(), "{first} is no release");
    later
}

fn saved(release: &str, file: &str) -> PathBuf {
    root().join("tests/samples").join(release).join(file)
}

fn saved_text(release: &str, file: &str) -> String {
    std::fs::read_to_string(saved(release, file)).unwrap()
}

fn saved_json(release: &str, file: &str) -> Value {
    serde_json::from_str(&saved_text(release, file)).unwrap()
}

/// Returns the value that releases have stored in segments.
fn large_value() -> String {
    (1..=300).map(|number| format!("{number}\n")).collect()
}

/// Asserts that today's answer has every field of the recorded one. It may have more.
fn assert_keeps(recorded: &Value, today: &Value, place: &str) {
    match (recorded, today) {
        (Value::Object(fields), Value::Object(_)) => {
            for (name, value) in fields.iter().filter(|(name, _)| !VOLATILE.contains(&name.as_str())) {
                assert_keeps(value, &today[name], &format!("{place}.{name}"));
            }
        }
        (Value::Array(recorded), Value::Array(today)) if recorded.len() == today.len() => {
            for (index, (recorded, today)) in recorded.iter().zip(today).enumerate() {
                assert_keeps(recorded, today, &format!("{place}[{index}]"));
            }
        }
        _ => assert_eq!(recorded, today, "{place}"),
    }
}

/// Returns the text of a key file, as `tests/upgrade/sample_keys.py` derives it.
fn key_text(kind: &str, path: &str) -> String {
    let secret = glocal_pki::sha256(format!("glocal sample {path}").as_bytes());
    let prefix = match kind {
        "streams" => return hex(&secret),
        "ed25519" => ED25519_PREFIX,
        _ => P256_PREFIX,
    };
    let body = base64::engine::general_purpose::STANDARD.encode([&unhex(prefix)[..], &secret].concat());
    format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n")
}

fn unhex(text: &str) -> Vec<u8> {
    parse_hex(text).unwrap()
}
