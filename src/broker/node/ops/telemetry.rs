//! Log of the node: text or JSON on standard error. Payloads and secrets are never logged.
//!
//! Lines pass through a bounded queue to a thread that writes them. If the reader of the log is slow or gone, lines are
//! lost and counted. No task of the broker ever waits for the log.

pub mod journal;
mod recent;
mod rotation;

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use glocal_config::{Config, LogFormat};
use parking_lot::Mutex;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;

use self::recent::LogTail;

/// Maximum number of lines that are queued for the log's reader. Further lines are dropped and counted. Most lines have
/// less than 500 bytes.
const LOG_LINES_MAX: usize = 8_192;
/// Maximum time that a stopping broker waits for the log's reader to take the next line, in milliseconds.
const LOG_STALL_MS_MAX: u64 = 500;
/// Maximum total time that a stopping broker waits for the log's reader, in milliseconds.
const LOG_DRAIN_MS_MAX: u64 = 5_000;

/// Queue of log lines. It is never dropped, because its guard would wait for a reader that is gone, and report this on
/// standard output.
static QUEUE: OnceLock<(NonBlocking, WorkerGuard)> = OnceLock::new();
/// The last lines of the log, for [`last_lines`].
static RECENT: Mutex<LogTail> = Mutex::new(LogTail::EMPTY);
/// Number of writes, including failed ones.
static WRITES: AtomicU64 = AtomicU64::new(0);
/// Number of failed writes.
static FAILED_WRITES: AtomicU64 = AtomicU64::new(0);
/// Number of marks that the writer has reached. A *mark* is an empty line, which [`finish`] queues behind all other
/// lines to learn when they have been written.
static MARKS: AtomicU64 = AtomicU64::new(0);
/// Interval at which a stopping broker checks the writer's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Standard error, for the thread that writes the log.
struct Output {
    /// Path of the file behind standard error, if the broker must limit its size.
    file: Option<PathBuf>,
}

impl Output {
    fn write_line(&self, line: &[u8]) -> io::Result<()> {
        RECENT.lock().add(line);
        if let Some(file) = &self.file {
            // If the rotation fails, the line goes to the current file, and the next line retries.
            let _ = rotation::rotate_standard_error(file);
        }
        journal::Stderr.write_all(line)
    }
}

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.write_all(line).map(|()| line.len())
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        if line.is_empty() {
            MARKS.fetch_add(1, Ordering::Relaxed);
        } else if self.write_line(line).is_err() {
            FAILED_WRITES.fetch_add(1, Ordering::Relaxed);
        }
        WRITES.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the log with the configured format and level. `GLOCAL_LOG` (syntax of `tracing`) overrides the level. A
/// second call has no effect on the log. Panics are logged, too. `file` is the path behind standard error, if the
/// broker must rotate it.
pub fn start(config: &Config, file: Option<PathBuf>) {
    // rustls warns about each client that sends an IP address as the server name, as Mosquitto's clients do. The
    // warning is suppressed, because any unauthenticated peer could flood the log with it.
    let level = config.log_level.to_string().to_lowercase();
    let default = EnvFilter::new(format!("{level},rustls::msgs=error,{}=info", crate::audit::TARGET));
    let filter = std::env::var("GLOCAL_LOG").ok().and_then(|text| EnvFilter::try_new(text).ok()).unwrap_or(default);
    let queue = NonBlockingBuilder::default().buffered_lines_limit(LOG_LINES_MAX).thread_name("log");
    let (writer, _) = QUEUE.get_or_init(|| queue.finish(Output { file }));
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer.clone()).with_ansi(false);
    let _ = match config.log_format {
        LogFormat::Text => builder.try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
    // The default hook writes to standard error directly, and would wait for its reader.
    std::panic::set_hook(Box::new(|panic| {
        let text = panic.to_string().replace('\n', " ");
        tracing::error!(thread = std::thread::current().name(), "{text}");
    }));
}

/// Returns at most `count` of the last lines of the log.
pub(crate) fn last_lines(count: usize) -> Vec<String> {
    RECENT.lock().last(count)
}

/// Returns the number of log lines that were lost because they were not read in time.
pub(crate) fn lost_lines() -> u64 {
    let refused = QUEUE.get().map_or(0, |(writer, _)| writer.error_counter().dropped_lines());
    FAILED_WRITES.load(Ordering::Relaxed) + u64::try_from(refused).unwrap_or(u64::MAX)
}

/// Waits until all lines are written, as long as the reader makes progress.
pub fn finish() {
    let Some((writer, _)) = QUEUE.get() else { return };
    let mut writer = writer.clone();
    let began = Instant::now();
    let before = MARKS.load(Ordering::Relaxed);
    let mut seen_writes = 0;
    let mut progressed_at = began;
    while MARKS.load(Ordering::Relaxed) == before {
        let writes = WRITES.load(Ordering::Relaxed);
        if writes != seen_writes {
            seen_writes = writes;
            progressed_at = Instant::now();
        }
        let has_stalled = progressed_at.elapsed() > Duration::from_millis(LOG_STALL_MS_MAX);
        if has_stalled || began.elapsed() > Duration::from_millis(LOG_DRAIN_MS_MAX) {
            return;
        }
        // An empty line is the mark. A full queue refuses it, so it is sent until it arrives.
        let _ = writer.write_all(b"");
        std::thread::sleep(POLL_INTERVAL);
    }
}
