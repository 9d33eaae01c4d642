//! Lists the operations that keep a state of their own between their steps.
//!
//! Each state is defined beside the code of its operation, which retrieves it from the job by its type.

use crate::keeper::bounds::retention::Purge;
use crate::keeper::bounds::usage::MetricsPage;
use crate::keeper::consuming::acknowledge::AckAll;
use crate::keeper::consuming::dead::Redrive;
use crate::keeper::copies::quarantine::QuarantineScan;
use crate::keeper::gate::ClaimCheck;
use crate::keeper::publishing::atomic::Commit;
use crate::keeper::publishing::schedule_list::SchedulePage;
use crate::keeper::reading::batch::BatchGet;
use crate::keeper::requests::changes::ChangeSet;
use crate::keeper::requests::migration::{Reopening, Unpacking};
use crate::keeper::requests::streams::StreamDescription;
use crate::keeper::sessions::{AcceptedPublish, AcceptedWill, Ending, SubscriptionChange};

/// Type that one variant of [`OperationState`] holds.
pub(in crate::keeper) trait Variant: Sized {
    fn find(state: &OperationState) -> Option<&Self>;

    fn find_or_insert(state: &mut OperationState, begin: fn() -> Self) -> &mut Self;

    fn put(self, state: &mut OperationState);

    /// Removes a state of this type. A state of another type stays.
    fn take(state: &mut OperationState) -> Option<Self>;
}

/// Defines [`OperationState`], and implements [`Variant`] for the type in each variant.
macro_rules! operation_states {
    ($($variant:ident($type:ty),)*) => {
        /// Progress that only one kind of operation has. An operation never uses two variants.
        #[derive(Debug, Default)]
        pub(in crate::keeper) enum OperationState {
            #[default]
            None,
            $($variant($type),)*
        }

        $(impl Variant for $type {
            fn find(state: &OperationState) -> Option<&Self> {
                if let OperationState::$variant(own) = state { Some(own) } else { None }
            }

            fn find_or_insert(state: &mut OperationState, begin: fn() -> Self) -> &mut Self {
                // If the state is missing, the first iteration inserts it, and the second returns it.
                loop {
                    if let OperationState::$variant(ref mut own) = *state {
                        return own;
                    }
                    begin().put(state);
                }
            }

            fn put(self, state: &mut OperationState) {
                let is_own = matches!(state, OperationState::None | OperationState::$variant(_));
                debug_assert!(is_own, "the operation has another state: {state:?}");
                *state = OperationState::$variant(self);
            }

            fn take(state: &mut OperationState) -> Option<Self> {
                match std::mem::take(state) {
                    OperationState::$variant(own) => Some(own),
                    other => {
                        *state = other;
                        None
                    }
                }
            }
        })*
    };
}

operation_states! {
    // Messages.
    AtomicBatch(Box<Commit>),
    AckAll(AckAll),
    BatchGet(BatchGet),
    Purge(Purge),
    Redrive(Redrive),
    Quarantine(Box<QuarantineScan>),

    // Streams and consumers.
    Changes(Box<ChangeSet>),
    ClaimCheck(ClaimCheck),
    StreamInfo(StreamDescription),
    Schedules(SchedulePage),
    Metrics(MetricsPage),
    MigrationBatch(Box<Unpacking>),
    MigrationUnfinished(Reopening),

    // MQTT.
    Publish(AcceptedPublish),
    Will(AcceptedWill),
    Subscriptions(SubscriptionChange),
    EndSessions(Ending),
}
