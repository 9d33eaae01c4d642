//! Lets a benchmark measure each turn of a simulated broker.

/// Kind of a turn: work that a broker does without a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Session processes its input.
    Bytes,
    /// Batch of a session or lane goes to its targets.
    Flush,
    /// Control half carries out one command.
    Command,
    /// Control half publishes changed tables.
    Commit,
    /// Control half does its periodic work, once per second.
    Tick,
    /// Bridge's reader processes its input.
    Lane,
    /// Session fills a write for its client.
    Write,
    /// Home makes steps, and begins commits.
    Steps,
    /// Home takes rows that the store has read.
    Rows,
    /// Home takes the result of a commit.
    Stored,
    /// Home takes a batch for a source or mirror.
    Copied,
    /// Home forgets a tenant's state.
    Reopen,
    /// Home's port changes its subscriptions.
    Subjects,
    /// Home's port sends answers.
    Answers,
    /// The broker publishes advisories and republished messages.
    Advisories,
}

/// Callback that runs a turn. The turn returns its counted units of work, or zero if its work is not counted.
pub type Meter<'m> = dyn FnMut(Kind, &mut dyn FnMut() -> u32) + 'm;
