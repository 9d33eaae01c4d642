//! Frames of the last release keep their bytes, because its brokers and clients work beside today's.

use super::{releases, saved_text};
use crate::tidy::text;

/// The tests of `glocal-wire` compare each line of today's files with its values.
#[test]
fn example_bytes_are_only_added() {
    let release = releases().pop().unwrap();
    for (sample, today) in
        [("frames.txt", "src/logic/wire/golden/v1.txt"), ("nats.txt", "src/logic/wire/nats/golden.txt")]
    {
        let today = text(today).unwrap();
        for line in saved_text(&release, sample).lines().filter(|line| !line.starts_with('#')) {
            assert!(today.lines().any(|kept| kept == line), "{line}");
        }
    }
}
