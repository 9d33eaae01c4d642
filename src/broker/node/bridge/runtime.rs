//! A separate async runtime for *bridges*, the connections between brokers, so that they share no threads with client
//! sessions.
//!
//! A bridge must react to acknowledgements several times per millisecond. On the threads of busy sessions, it would
//! wait for all of them each time, and use only a fraction of its path's bandwidth. On separate threads, the system
//! wakes the bridge as soon as data arrives. While the broker is idle, a [direct handoff](handoff) saves the switch
//! between the two runtimes.

use std::num::NonZeroUsize;

use glocal_os::handoff;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Number of tasks that run before sockets are polled again. It is low because bridges depend on fast input.
const EVENT_INTERVAL: u32 = 16;

/// Runtime of bridges. Dropping it cancels all its tasks.
#[derive(Debug)]
pub struct BridgeRuntime {
    handle: Handle,
    /// The thread of the runtime ends when this is dropped.
    _stop: oneshot::Sender<()>,
}

impl BridgeRuntime {
    /// Starts the runtime with this number of threads; 0 means one for every two processors.
    ///
    /// # Errors
    /// The error of the system if it cannot start a thread.
    pub fn start(threads: usize) -> std::io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let threads = if threads > 0 { threads } else { (processors / 2).max(1) };
        // With one thread, the thread that waits for the stop signal also runs the tasks.
        let mut builder = if threads > 1 { Builder::new_multi_thread() } else { Builder::new_current_thread() };
        builder.thread_name("bridges").event_interval(EVENT_INTERVAL).enable_all();
        builder.on_thread_unpark(handoff::note_unpark);
        if threads > 1 {
            builder.worker_threads(threads);
        }
        let runtime = builder.build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        std::thread::Builder::new().name("bridges".to_owned()).spawn(move || {
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        Ok(Self { handle, _stop: stop })
    }

    /// Returns the handle for tasks of bridges. Tasks that they spawn run on the same threads.
    pub(crate) const fn handle(&self) -> &Handle {
        &self.handle
    }
}
