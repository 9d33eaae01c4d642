//! Validates a *set of changes* to streams and consumers as a whole, and then applies it. A dry run only validates.
//!
//! The checks are those of the single requests, but they run against the intended result, see [`super::draft`]. Two
//! streams can therefore swap their subjects, and two consumers their filters. If one change is refused, none is
//! applied. No other operation runs between the checks and the changes.
//!
//! Each step runs one [`Task`], which costs as much as a step of a single request. The exception is [`Task::Move`]: all
//! streams that exchange subjects change in one step, so no commit has a subject in two streams or in none. A crash can
//! leave the other changes partly applied. Repeating the request then applies the rest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use glocal_core::home::CHANGES_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind, is_valid_name};
use serde_json::{Value, json};

use super::answers::{error_json, merged};
use super::draft::Draft;
use crate::config::parse_literal_subject;
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::{Keeper, Operation, Progress, StepError, done};
use crate::limits::{CHANGE_SET_FILTERS_MAX, CHANGE_SET_MAX, CHANGE_SET_REFUSALS_MAX, MOVING_STREAMS_MAX};

mod checks;

/// One change of a set.
#[derive(Clone, Debug)]
pub(in crate::keeper) struct Change {
    pub(in crate::keeper) stream: String,
    pub(in crate::keeper) kind: ChangeKind,
    /// The equivalent single request, with its body and the permissions of its sender.
    pub(in crate::keeper) operation: Operation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum ChangeKind {
    Creation,
    Update,
    /// Creation or update of the consumer with this name.
    Consumer(String),
}

/// Mode in which a set of changes is processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Purpose {
    /// Validates the changes without applying them.
    Check,
    /// Applies all changes or none.
    Make,
    /// Applies stream definitions at a site, and skips those that are refused. The caller has checked the permission to
    /// send them.
    Define,
}

/// Unit of work that takes one or a few steps. The index is the position of a change in its set.
#[derive(Clone, Copy, Debug)]
enum Task {
    /// Adds the change to the draft.
    Read(usize),
    /// Runs the checks of the equivalent single request.
    Check(usize),
    /// Checks whether the stream takes over a subject from another stream.
    FindTaken(usize),
    /// Checks whether the stream hands over a subject to another stream.
    FindGiven(usize),
    /// Finishes the request, or plans the tasks that apply the changes.
    Decide,
    /// Applies the changes of all streams that exchange subjects.
    Move,
    /// Applies one change.
    Make(usize),
    /// Applies the new limits of a stream.
    Settle(usize),
}

/// Order in which changes are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Stream,
    /// A work queue's consumer releases its subjects before another consumer takes them.
    NarrowedWorkers,
    /// Any other update of a work queue's consumer.
    Workers,
    /// From this rank on, a long change yields to other operations, as its single request would.
    Reader,
    /// A new consumer comes last, when the others have released its subjects.
    NewConsumer,
}

/// Progress of a set of changes.
#[derive(Debug)]
pub(in crate::keeper) struct ChangeSet {
    changes: Vec<Change>,
    purpose: Purpose,
    tasks: VecDeque<Task>,
    draft: Draft,
    /// Rank of each change in the draft. The creation of a stream that already exists unchanged has no entry.
    ranks: BTreeMap<usize, Rank>,
    /// Number of the filters in the draft.
    filter_count: usize,
    /// Memory that the checked changes will take, in bytes.
    added_bytes: u64,
    /// Changes of the streams that exchange subjects.
    moving: BTreeSet<usize>,
    /// Errors of the refused changes, by index.
    refusals: BTreeMap<usize, ApiError>,
    /// Indexes of the changes that have been applied.
    made: Vec<usize>,
}

impl Operation {
    /// Returns true for a request whose body is a set of changes. The request uses the subject of one of its changes,
    /// so it needs no separate permission.
    pub(in crate::keeper) fn is_change_set(&self) -> bool {
        !self.headers.is_empty()
            && self.subject.strip_prefix("$JS.API.").and_then(read_request).is_some()
            && raw_value(&self.headers, CHANGES_HEADER).is_some()
    }
}

impl ChangeSet {
    /// Plans the checks of a set. Streams come before consumers, because a consumer is checked against its stream.
    pub(in crate::keeper) fn new(changes: Vec<Change>, purpose: Purpose) -> Self {
        let is_consumer = |index: &usize| changes.get(*index).is_some_and(|change| change.consumer().is_some());
        let (consumers, streams): (Vec<_>, Vec<_>) = (0..changes.len()).partition(is_consumer);

        let mut tasks = VecDeque::new();
        tasks.extend(streams.iter().chain(&consumers).copied().map(Task::Read));
        tasks.extend(streams.iter().chain(&consumers).copied().map(Task::Check));
        tasks.extend(streams.iter().flat_map(|index| [Task::FindTaken(*index), Task::FindGiven(*index)]));
        tasks.push_back(Task::Decide);
        Self {
            changes,
            purpose,
            tasks,
            draft: Draft { keeps_filters: true, ..Draft::default() },
            ranks: BTreeMap::new(),
            filter_count: 0,
            added_bytes: 0,
            moving: BTreeSet::new(),
            refusals: BTreeMap::new(),
            made: Vec::new(),
        }
    }

    /// Reads a body with one request on each line: its subject after `$JS.API.`, a space, and its JSON.
    fn read(operation: &Operation) -> Result<Self, ApiError> {
        let purpose = match raw_value(&operation.headers, CHANGES_HEADER).map(<[u8]>::trim_ascii) {
            Some(b"check") => Purpose::Check,
            Some(b"make") => Purpose::Make,
            _ => return Err(malformed("its header is 'check' or 'make'")),
        };
        let mut changes = Vec::new();
        let mut named = BTreeSet::new();
        for line in operation.payload.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            if changes.len() == CHANGE_SET_MAX {
                return Err(too_large());
            }
            let change = Change::read(line, operation).ok_or_else(|| {
                malformed(
                    "each line has STREAM.CREATE, STREAM.UPDATE or CONSUMER.CREATE with names, a space and a body",
                )
            })?;
            if !named.insert((change.stream.clone(), change.consumer().map(str::to_owned))) {
                return Err(malformed("it changes each stream and consumer once"));
            }
            changes.push(change);
        }
        Ok(Self::new(changes, purpose))
    }

    /// Returns the names of the streams of the changes that are made.
    pub(in crate::keeper) fn made_streams(&self) -> impl Iterator<Item = &str> {
        self.made.iter().filter_map(|index| self.changes.get(*index)).map(|change| change.stream.as_str())
    }

    fn change(&self, index: usize) -> Result<Change, ApiError> {
        self.changes.get(index).cloned().ok_or_else(ApiError::bad_request)
    }

    /// Plans the tasks that apply the changes, unless the set is refused or is a dry run.
    fn decide(&mut self) {
        if let Some(surplus) = self.moving.iter().nth(MOVING_STREAMS_MAX) {
            let reason =
                format!("at most {MOVING_STREAMS_MAX} streams exchange subjects at once: move some of them first");
            self.refusals.entry(*surplus).or_insert_with(|| ApiError::stream_config(reason));
        }
        // A site skips the refused definitions. The rest is checked again, because it may depend on them.
        if self.purpose == Purpose::Define && !self.refusals.is_empty() {
            let changes = std::mem::take(&mut self.changes).into_iter().enumerate();
            let rest = changes.filter(|(index, _)| !self.refusals.contains_key(index)).map(|(_, change)| change);
            *self = Self::new(rest.collect(), Purpose::Define);
            return;
        }
        if self.purpose == Purpose::Check || !self.refusals.is_empty() {
            return;
        }
        let mut ranked: Vec<_> = self.ranks.iter().map(|(index, rank)| (*rank, *index)).collect();
        ranked.sort_unstable();
        let others = ranked.iter().filter(|(_, index)| !self.moving.contains(index));
        self.tasks.push_back(Task::Move);
        self.tasks.extend(others.map(|(_, index)| Task::Make(*index)));
        // Definitions need no `Settle` task, because each definition waits for its own stream to settle.
        if self.purpose == Purpose::Make {
            let streams = ranked.iter().filter(|(rank, _)| *rank == Rank::Stream);
            self.tasks.extend(streams.map(|(_, index)| Task::Settle(*index)));
        }
    }

    /// Records the refusal of a task. Returns the error if it applies to the whole set.
    fn note_refusal(&mut self, task: Task, error: ApiError) -> Result<(), ApiError> {
        match task {
            Task::Read(index) | Task::Check(index) | Task::FindTaken(index) | Task::FindGiven(index) => {
                self.refusals.insert(index, error);
            }
            // Another operation has run between the checks and this change.
            Task::Make(index) => {
                self.refusals.insert(index, error);
                self.tasks.clear();
            }
            // The change is already applied, and timed work enforces its limits later.
            Task::Settle(_) => {}
            Task::Decide | Task::Move => return Err(error),
        }
        Ok(())
    }

    fn response_body(&self) -> Value {
        let refusal = |(index, error)| merged(error_json(error), json!({ "index": index }));
        let refused: Vec<_> = self.refusals.iter().take(CHANGE_SET_REFUSALS_MAX).map(refusal).collect();
        json!({ "made": self.made, "refused": refused, "refused_total": self.refusals.len() })
    }
}

impl Change {
    fn read(line: &[u8], set: &Operation) -> Option<Self> {
        let (request, body) = line.split_at(line.iter().position(|byte| *byte == b' ')?);
        let request = std::str::from_utf8(request).ok()?;
        let (stream, kind) = read_request(request)?;
        let subject = format!("$JS.API.{request}").into();
        let operation =
            Operation { subject, headers: Bytes::new(), payload: set.payload.slice_ref(body), ..set.clone() };
        Some(Self { stream: stream.to_owned(), kind, operation })
    }

    fn consumer(&self) -> Option<&str> {
        match &self.kind {
            ChangeKind::Consumer(name) => Some(name),
            ChangeKind::Creation | ChangeKind::Update => None,
        }
    }

    /// Checks that the sender may send the single request.
    fn check_permission(&self) -> Result<(), ApiError> {
        let subject = &self.operation.subject;
        if parse_literal_subject(subject).is_some_and(|name| self.operation.permissions.may_write(name)) {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorKind::NotPermitted,
            format!("permission denied: this needs the right to write '{subject}'"),
        ))
    }
}

impl Keeper {
    /// Serves a client's set of changes.
    pub(in crate::keeper) fn serve_changes(&mut self, operation: &Operation) -> Result<Progress<Value>, StepError> {
        // A site would have to query the home about each stream's subjects, and other operations would run meanwhile.
        if self.site().is_some() {
            return Err(malformed("only the home takes it").into());
        }
        if self.job().find_state::<Box<ChangeSet>>().is_none() {
            self.cache.cost += operation.payload.len() as u64;
            let set = Box::new(ChangeSet::read(operation)?);
            self.job().put_state(set);
        }
        Ok(self.continue_changes()?.map(ChangeSet::response_body))
    }

    /// Runs one step of the current job's set of changes. Returns the set when it is finished.
    pub(in crate::keeper) fn continue_changes(&mut self) -> Result<Progress<&ChangeSet>, StepError> {
        let mut set = self.job().take_state::<Box<ChangeSet>>().ok_or_else(ApiError::bad_request)?;
        let result = self.do_next_task(&mut set);
        let job = self.job();
        job.put_state(set);
        let set = job.find_state::<Box<ChangeSet>>().ok_or_else(ApiError::bad_request)?;
        Ok(result?.map(|()| &**set))
    }

    fn do_next_task(&mut self, set: &mut ChangeSet) -> Result<Progress, StepError> {
        let Some(task) = set.tasks.pop_front() else { return Ok(Progress::Done(())) };
        match self.do_task(set, task) {
            Ok(Progress::Done(())) => {}
            Err(StepError::Refused(error)) => set.note_refusal(task, error)?,
            unfinished => {
                set.tasks.push_front(task);
                return unfinished;
            }
        }
        if set.filter_count > CHANGE_SET_FILTERS_MAX {
            return Err(too_large().into());
        }
        self.job().begin_next_request();
        Ok(Progress::More)
    }

    fn do_task(&mut self, set: &mut ChangeSet, task: Task) -> Result<Progress, StepError> {
        match task {
            Task::Read(index) => self.read_change(set, index)?,
            // Skip the checks of a change that has no effect or is already refused.
            Task::Check(index) | Task::FindTaken(index) | Task::FindGiven(index)
                if !set.ranks.contains_key(&index) || set.refusals.contains_key(&index) => {}
            Task::Check(index) => return self.check_change(set, index),
            Task::FindTaken(index) => return self.find_taken(set, index),
            Task::FindGiven(index) => return self.find_given(set, index),
            Task::Decide => set.decide(),
            Task::Move => self.apply_moving_streams(set)?,
            Task::Make(index) => return self.apply_change(set, index),
            Task::Settle(index) => {
                self.job().may_step_aside = true;
                return self.settle(self.catalog.stream_id(&set.change(index)?.stream)?);
            }
        }
        Ok(Progress::Done(()))
    }

    /// Applies the changes of all streams that exchange subjects.
    fn apply_moving_streams(&mut self, set: &mut ChangeSet) -> Result<(), ApiError> {
        let mut moving = Vec::from_iter(set.moving.iter().copied());
        // Marked streams go first. Their definitions then already show the move when another stream gets its first
        // definition.
        let stream_id = |index: &usize| self.catalog.stream_id(&set.changes.get(*index)?.stream).ok();
        moving.sort_by_key(|index| !stream_id(index).is_some_and(|id| self.catalog.marked.contains(&id)));
        moving.into_iter().try_for_each(|index| self.apply_stream_change(set, index))
    }
    fn apply_change(&mut self, set: &mut ChangeSet, index: usize) -> Result<Progress, StepError> {
        let change = set.change(index)?;
        let Some(name) = change.consumer() else { return Ok(Progress::Done(self.apply_stream_change(set, index)?)) };
        self.cache.cost += change.operation.payload.len() as u64;
        done!(self.create_or_update_consumer(&set.draft, &change.stream, &[name], &change.operation)?);
        set.made.push(index);
        Ok(Progress::Done(()))
    }

    fn apply_stream_change(&mut self, set: &mut ChangeSet, index: usize) -> Result<(), ApiError> {
        let Change { stream: name, kind, operation } = set.change(index)?;
        let stream = set.draft.streams.remove(&name).ok_or_else(ApiError::stream_not_found)?;
        self.cache.cost += operation.payload.len() as u64;
        if kind == ChangeKind::Creation {
            self.insert_stream(stream.row, stream.filters.into(), &*operation.permissions)?;
        } else {
            self.replace_stream(
                self.catalog.stream_id(&name)?,
                stream.row,
                stream.filters.into(),
                &*operation.permissions,
            )?;
        }
        set.made.push(index);
        Ok(())
    }
}

/// Returns the stream and the kind of a request, or `None` if the request is not allowed in a set.
fn read_request(request: &str) -> Option<(&str, ChangeKind)> {
    let (stream, kind) = match *request.splitn(5, '.').collect::<Vec<_>>() {
        ["STREAM", "CREATE", stream] => (stream, ChangeKind::Creation),
        ["STREAM", "UPDATE", stream] => (stream, ChangeKind::Update),
        ["CONSUMER", "CREATE", stream, name] if is_valid_name(name) => (stream, ChangeKind::Consumer(name.to_owned())),
        _ => return None,
    };
    if is_valid_name(stream) { Some((stream, kind)) } else { None }
}

fn malformed(rule: &str) -> ApiError {
    ApiError::new(ErrorKind::BadRequest, format!("this is no set of changes: {rule}"))
}

fn too_large() -> ApiError {
    let reason = format!("a set has at most {CHANGE_SET_MAX} changes, with {CHANGE_SET_FILTERS_MAX} subjects in all");
    ApiError::new(ErrorKind::MessageTooLarge, reason)
}
