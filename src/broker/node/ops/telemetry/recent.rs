//! Keeps the end of the log in memory, for `glocal status --log`. The broker may not be able to read its own log, as
//! under systemd.

use std::collections::VecDeque;

/// Size of the kept lines, in bytes: about 1,500 lines.
const RECENT_BYTES_MAX: usize = 256 * 1024;

/// The last whole lines of the log.
#[derive(Debug)]
pub(super) struct LogTail {
    lines: VecDeque<Box<str>>,
    bytes: usize,
}

impl LogTail {
    pub(super) const EMPTY: Self = Self { lines: VecDeque::new(), bytes: 0 };

    /// Adds the lines of an event, and drops the oldest ones that no longer fit.
    pub(super) fn add(&mut self, event: &[u8]) {
        for line in String::from_utf8_lossy(event).lines() {
            // The line end counts, so that empty lines are limited, too.
            self.bytes += line.len() + 1;
            self.lines.push_back(line.into());
        }
        while self.bytes > RECENT_BYTES_MAX
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len() + 1;
        }
    }

    /// Returns at most `count` of the last lines, the oldest first.
    pub(super) fn last(&self, count: usize) -> Vec<String> {
        self.lines.iter().skip(self.lines.len().saturating_sub(count)).map(|line| line.to_string()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_whole_lines_stay() {
        let mut recent = LogTail::EMPTY;
        (0..100_000).for_each(|number| recent.add(format!("{number:07}\n").as_bytes()));
        assert_eq!(recent.last(2), ["0099998", "0099999"]);
        assert_eq!(recent.last(usize::MAX).len(), RECENT_BYTES_MAX / 8);
    }
}
