//! Waits until the reader of a pipe on standard output has taken all bytes. A write only fills the buffer of the
//! kernel, which is lost if the reader ends.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};

use crate::shared::terminal::output::PipeClosed;

/// Time for which the pipe is examined without a pause. A reader that waits for input takes it in this time.
const SPIN: Duration = Duration::from_micros(200);
/// Longest pause between two examinations. The kernel has no event for a pipe that becomes empty.
const LONGEST_PAUSE: Duration = Duration::from_millis(10);

/// Proof that standard output is a pipe or a FIFO.
#[derive(Clone, Copy)]
pub(super) struct Pipe(());

impl Pipe {
    /// Returns `None` for a terminal, a file or a socket.
    pub(super) fn of_stdout() -> Option<Self> {
        let mode = fstat(io::stdout()).ok()?.st_mode;
        (FileType::from_raw_mode(mode) == FileType::Fifo).then_some(Self(()))
    }

    /// Returns true if the pipe has no reader any more.
    pub(super) fn is_closed(self) -> bool {
        let stdout = io::stdout();
        let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
        let polled = poll(&mut watched, Some(&Timespec::default()));
        polled.is_ok() && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
    }

    /// Blocks until the reader has taken all bytes. Fails with [`PipeClosed`] if it leaves some.
    pub(super) fn await_empty(self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            // In the other order, a reader that takes the bytes and ends between both calls would seem to have left
            // them.
            let is_closed = self.is_closed();
            let unread = rustix::io::ioctl_fionread(io::stdout()).context("cannot examine standard output")?;
            if unread == 0 {
                return Ok(());
            }
            if is_closed {
                return Err(PipeClosed.into());
            }
            match began.elapsed() {
                waited if waited < SPIN => std::thread::yield_now(),
                waited => std::thread::sleep(LONGEST_PAUSE.min(waited / 4)),
            }
        }
    }
}
