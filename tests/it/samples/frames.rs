//! Frames of released commits keep their bytes.

use bytes::BytesMut;
use glocal_wire::control::Control;
use glocal_wire::frame::{FrameLimits, Next, next_frame};

use super::{V0_1_EARLY, releases, saved_text, unhex};
use crate::tidy::text;

const LIMITS: FrameLimits = FrameLimits::open(1024 * 1024);

/// Frames between brokers of the first release. Their kinds are never used again.
const RETIRED: [&str; 7] = [
    "control-probe",
    "control-probe-ack",
    "control-interest",
    "control-interest-remove",
    "control-interest-sync",
    "control-no-member",
    "control-no-member-plain",
];

fn examples(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.starts_with('#'))
}

/// The tests of `glocal-wire` compare each line of today's files with its values.
#[test]
fn example_bytes_are_only_added() {
    for release in releases().iter().filter(|release| *release != V0_1_EARLY) {
        for (sample, today) in
            [("frames.txt", "src/logic/wire/golden/v1.txt"), ("nats.txt", "src/logic/wire/nats/golden.txt")]
        {
            let today = text(today).unwrap();
            for line in examples(&saved_text(release, sample)) {
                assert!(today.lines().any(|kept| kept == line), "{release}: {line}");
            }
        }
    }
}

#[test]
fn frames_of_the_first_release_decode_unless_they_are_retired() {
    let today = text("src/logic/wire/golden/v1.txt").unwrap();
    for line in examples(&saved_text(V0_1_EARLY, "frames.txt")) {
        let (name, hex) = line.split_once(' ').unwrap();
        let bytes = unhex(hex);
        if name.starts_with("slice-") {
            assert!(today.contains(line), "{name}");
            continue;
        }
        match next_frame(&bytes, &LIMITS) {
            Ok(Next::Control { kind, body, .. }) => {
                assert!(!RETIRED.contains(&name), "{name}");
                let control = Control::decode(kind, body, LIMITS.control_bytes_max).unwrap().unwrap();
                let mut again = BytesMut::new();
                control.encode_into(&mut again).unwrap();
                assert_eq!(again, bytes, "{name}");
            }
            Ok(Next::Data { frame, .. }) => assert!(bytes.ends_with(frame.payload), "{name}"),
            other => assert!(RETIRED.contains(&name), "{name}: {other:?}"),
        }
    }
}
