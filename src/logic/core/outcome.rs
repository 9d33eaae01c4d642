//! Decides what each refusal and each drop means for the operator. The list of problems in `glocal status` follows
//! these decisions.
//!
//! No `match` here has a wildcard, so a new reason does not compile until it has its outcome.

mod clients;
mod publishers;

pub use clients::{ClientNames, RefusedClients};
pub use publishers::{FailingPublisher, FailingPublishers};

use crate::count::{Drop as DropReason, Harm};
use crate::deny::Deny;
use crate::jetstream::ErrorKind;
use crate::name::Class;

/// Meaning of a refusal or a drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No message or operation was lost.
    Harmless,
    /// A guard has refused an unauthenticated client, a revoked key or a forbidden subject, or a message without a
    /// delivery guarantee was lost. This is not a problem.
    Expected,
    /// A client exceeds its share, or a limit that its owner has configured. This is a warning.
    OwnLimit,
    /// An operation that the rules allow has failed, or an acknowledged message was dropped. This is critical while the
    /// cause lasts.
    Failed,
}

/// Resource that a store has run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreResource {
    /// The tenant's quota of stored bytes.
    Quota,
    /// The disk.
    Disk,
    /// The part of a site that is not reserved for other writers.
    Backlog,
    /// Memory for configurations, message ids and batches.
    StreamMemory,
    /// Memory for stored MQTT sessions.
    SessionMemory,
    /// Capacity for retained messages.
    Retained,
    /// A limit of messages or bytes, in a stream that discards new messages.
    Stream,
    /// The number of streams or consumers.
    Count,
    /// The size or the rate of requests.
    Request,
}

impl Outcome {
    /// Returns the outcome of a drop in a class.
    #[must_use]
    pub const fn of_drop(reason: DropReason, class: Class) -> Self {
        use DropReason as R;
        // A publisher exceeds a limit, or a receiver is slow or has left. No other client is affected.
        let is_self_inflicted =
            matches!(reason, R::Rate | R::TooLarge | R::LaneFull | R::Memory | R::ParkedFull | R::NoMember);
        match reason.harm(class) {
            Harm::Nothing => Self::Harmless,
            Harm::Refusal => Self::OwnLimit,
            Harm::Unpromised | Harm::Owed if is_self_inflicted => Self::OwnLimit,
            Harm::Unpromised => Self::Expected,
            Harm::Owed => Self::Failed,
        }
    }

    /// Returns the outcome of a refused operation or handshake, as far as the reason alone determines it.
    ///
    /// The reason is not sufficient for a client whose certificate has expired, or for whose connection there is no
    /// capacity. The broker classifies these cases where it has identified the client.
    #[must_use]
    pub const fn of_denial(reason: Deny) -> Self {
        use Deny as D;
        match reason {
            D::Unreachable | D::NoKey => Self::Failed,
            D::Limit | D::Rate | D::Congested | D::Memory | D::OpenRequests => Self::OwnLimit,
            D::PayloadTooLarge | D::HeadersTooLarge => Self::OwnLimit,
            // Names and rules.
            D::NoDestination | D::MalformedName | D::CompositeDestination | D::UnknownClass => Self::Expected,
            D::CrossTenant | D::AllTenants | D::InboxOwner | D::OutsideTenant | D::FlatName => Self::Expected,
            D::FlatNameUnmapped => Self::Expected,
            D::AmbiguousFlatName | D::SharedClass | D::ReplyOwner | D::AdvisoryWrite | D::HomeOnly => Self::Expected,
            D::DenyList | D::NotInAllowList | D::EdgeTenant | D::SealedElsewhere | D::Role => Self::Expected,
            D::NotAStore | D::ReservedTopic | D::ReservedProperty | D::NotAdministrator => Self::Expected,
            D::ConfinedRegion | D::ConfinedTenant => Self::Expected,
            // Authentication failures, which any unauthenticated peer can cause.
            D::Unidentified | D::CertMalformed | D::CertNoTenant | D::CertAmbiguousTenant => Self::Expected,
            D::CertStringType | D::CertBadTenant | D::CertAmbiguousName | D::CertNodeName => Self::Expected,
            D::CertUntrusted | D::CertExpired | D::CertNotYetValid | D::CertUsage | D::CertRevoked => Self::Expected,
            D::IssuerBinding | D::NodeOnClientPort | D::ClientOnBridgePort | D::NoCertificate => Self::Expected,
            D::UnknownNode | D::Protocol => Self::Expected,
            // The bundle's status already reports these problems.
            D::UnknownTenant | D::BundleExpired => Self::Expected,
            D::ShuttingDown | D::Disconnected => Self::Expected,
        }
    }
}

impl StoreResource {
    /// Returns the resource whose exhaustion causes an error of a store. Returns `None` if the error has another cause.
    #[must_use]
    #[rustfmt::skip]
    pub const fn of_error(kind: ErrorKind) -> Option<Self> {
        use ErrorKind as K;
        match kind {
            K::ResourceLimits => Some(Self::Quota),
            K::NoStorage => Some(Self::Disk),
            K::NoMemory => Some(Self::StreamMemory),
            K::StreamFull => Some(Self::Stream),
            K::TooManyStreams | K::TooManyConsumers => Some(Self::Count),
            K::MessageTooLarge | K::AboveRate | K::BatchTooLarge | K::TooManyAtomicBatches | K::TooManyFastBatches => {
                Some(Self::Request)
            }
            // The store's status already reports these problems.
            K::Unavailable | K::Damaged => None,
            // The request is wrong or forbidden, or one of its conditions does not hold.
            K::BadRequest | K::NotPermitted | K::InvalidConsumerConfig | K::ConsumerNameInUse | K::ConsumerNotFound
            | K::ConsumerNameDiffers | K::InvalidJson | K::MirrorSetupFailed | K::MirrorMessageSize
            | K::MirrorWithSources | K::MirrorWithTwoStarts | K::MirrorWithSubjects | K::NoMessage | K::BodyNotEmpty
            | K::NotEnabled | K::UnknownSite | K::SequenceNotFound | K::SourceSetupFailed | K::SourceMessageSize
            | K::InvalidStreamConfig | K::CopyLoop | K::MirrorFixed | K::StreamNameDiffers | K::CannotDelete
            | K::StreamExists | K::StreamNotFound | K::OtherStream | K::WrongSite | K::SubjectsOverlap
            | K::WrongLastId | K::WrongLastSequence | K::StaleDelivery | K::Replicas | K::DeliverSubjectWildcards
            | K::PushMaxWaiting | K::DeliverCycle | K::MaxAckPendingNeedsAcks | K::HeartbeatTooShort
            | K::HeartbeatNeedsPush | K::FlowControlNeedsPush | K::FilterOutside | K::InvalidDeliverPolicy
            | K::QueueNeedsAcks | K::QueueNotUnique | K::QueueFilterNotUnique | K::QueueDeliverAll
            | K::FlowControlNeedsHeartbeats | K::SealedStream | K::CannotPurge | K::NoRollup
            | K::InvalidDeliverSubject | K::BackoffTooLong | K::StreamClosed | K::MaxAckPendingAboveLimit
            | K::FilterDiffers | K::NamesDiffer | K::TwoFilters | K::FiltersOverlap | K::DuplicateSource
            | K::SourceName | K::MirrorName | K::MirrorWithFirstSequence | K::SourceTwoFilters | K::SourceFilter
            | K::SourceTransform | K::SourceFiltersOverlap | K::ConsumerExists | K::ConsumerMissing
            | K::MirrorTwoFilters | K::MirrorFilter | K::MirrorFiltersOverlap | K::InactiveThresholdAboveLimit
            | K::MirrorTransform | K::TransformSource | K::TransformDestination | K::Pedantic | K::PolicyWithoutGroup
            | K::UnknownGroup | K::EmptyGroupName | K::InvalidGroupName | K::ConditionInBatch | K::InvalidTtl
            | K::NoTtl | K::NoCounters | K::IncrementMissing | K::IncrementWithPayload | K::InvalidIncrement
            | K::BrokenCounter | K::MirrorWithCounters | K::NoAtomicBatches | K::BatchSequenceMissing
            | K::BatchIncomplete | K::HeaderInBatch | K::PushWithGroups | K::InvalidBatchId | K::ApiLevel
            | K::MirrorWithSchedules | K::SourceWithSchedules | K::NoSchedules | K::SchedulePattern
            | K::ScheduleTarget | K::ScheduleTtl | K::ScheduleRollup | K::GroupsWithoutPolicy
            | K::TimeoutWithoutPolicy | K::MirrorWithAtomicBatches | K::InvalidBatchCommit | K::DuplicateInBatch
            | K::BadReset | K::NoFastBatches | K::InvalidFastReply | K::InvalidFastId | K::UnknownFastBatch
            | K::MirrorWithFastBatches | K::Scheduler | K::ScheduleTimeZone => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_refusal_that_a_stranger_or_a_forbidden_name_causes_is_a_problem() {
        let is_problem = |reason: &&Deny| Outcome::of_denial(**reason) != Outcome::Expected;
        let problems: Vec<_> = Deny::ALL.iter().filter(is_problem).map(|reason| reason.code()).collect();
        let expected =
            "no-key limit rate-limited congested unreachable memory payload-too-large headers-too-large open-requests";
        assert_eq!(problems.join(" "), expected);
    }

    #[test]
    fn only_an_owed_drop_that_its_receiver_has_not_caused_is_a_failure() {
        assert_eq!(Outcome::of_drop(DropReason::TargetGone, Class::Ctrl), Outcome::Failed);
        assert_eq!(Outcome::of_drop(DropReason::ParkedFull, Class::Ctrl), Outcome::OwnLimit);
        assert_eq!(Outcome::of_drop(DropReason::Gone, Class::Ctrl), Outcome::Harmless);
        assert!(DropReason::ALL.iter().all(|reason| Outcome::of_drop(*reason, Class::Live) != Outcome::Failed));
    }
}
