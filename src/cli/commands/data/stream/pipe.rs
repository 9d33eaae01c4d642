//! Waits until the reader of a pipe on standard output has read all bytes. A write only fills the kernel's buffer,
//! whose content is lost if the reader exits.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};

use crate::shared::terminal::output::PipeClosed;

/// Time for which the pipe is polled without sleeping. A reader that is waiting for input reads it within this time.
const SPIN_TIME: Duration = Duration::from_micros(200);
/// Longest sleep between two polls. Polling is necessary because the kernel has no event for a pipe that becomes empty.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);

/// Proof that standard output is a pipe or a FIFO.
#[derive(Clone, Copy)]
pub(super) struct Pipe(());

impl Pipe {
    /// Returns `None` for a terminal, a file or a socket.
    pub(super) fn of_stdout() -> Option<Self> {
        let mode = fstat(io::stdout()).ok()?.st_mode;
        if FileType::from_raw_mode(mode) == FileType::Fifo { Some(Self(())) } else { None }
    }

    /// Returns true if the pipe has no reader any more.
    pub(super) fn is_closed(self) -> bool {
        let stdout = io::stdout();
        let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
        let polled = poll(&mut watched, Some(&Timespec::default()));
        polled.is_ok() && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
    }

    /// Blocks until the reader has read all bytes. Fails with [`PipeClosed`] if the reader exits before that.
    pub(super) fn await_empty(self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            // The order of these two calls matters. Otherwise a reader that reads the bytes and exits between them
            // would seem to have left the bytes unread.
            let is_closed = self.is_closed();
            let unread = rustix::io::ioctl_fionread(io::stdout()).context("cannot examine standard output")?;
            if unread == 0 {
                return Ok(());
            }
            if is_closed {
                return Err(PipeClosed.into());
            }
            // Sleeping for a quarter of the time waited so far keeps the added delay proportional to the wait.
            match began.elapsed() {
                waited if waited < SPIN_TIME => std::thread::yield_now(),
                waited => std::thread::sleep(POLL_INTERVAL_MAX.min(waited / 4)),
            }
        }
    }
}
