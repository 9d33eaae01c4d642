//! Lets a benchmark measure each turn of a simulated broker.

/// Kind of a turn: work that a broker does without a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A session processes its input.
    Bytes,
    /// The batch of a session or lane is flushed to its targets.
    Flush,
    /// The control plane applies one command.
    Command,
    /// The control plane publishes changed tables.
    Commit,
    /// The control plane does its periodic work, once per second.
    Tick,
    /// A bridge's reader processes its input.
    Lane,
    /// A session fills a write buffer for its client.
    Write,
    /// The home takes requests, runs steps, begins commits, and sends responses.
    Steps,
    /// The home processes rows that the store has read.
    Rows,
    /// The home processes the result of a commit.
    Stored,
    /// The home learns of queued requests, and takes replicated batches for its sources and mirrors.
    News,
    /// The home discards a tenant's state, to reload it from the store.
    Reopen,
    /// The home sends the responses that have waited for its commands in the control plane.
    Applied,
    /// The broker publishes advisories and republished messages.
    Advisories,
}

/// Callback that runs a turn. The turn returns its counted units of work, or zero if its work is not counted.
pub type Meter<'m> = dyn FnMut(Kind, &mut dyn FnMut() -> u32) + 'm;
