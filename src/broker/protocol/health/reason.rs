//! Catalogue of the reasons for which a broker has a problem. The controller merges equal reasons of many brokers into
//! one entry.

use serde::{Deserialize, Serialize};

use super::Kind;

macro_rules! catalogue {
    ($($(#[$doc:meta])+ $variant:ident in $kind:ident;)*) => {
        /// Reason for a problem. Its word in JSON is its name in kebab case.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Reason {
            $($(#[$doc])+ $variant,)*
            /// A reason that this release does not know.
            #[default]
            #[serde(other)]
            Unknown,
        }

        impl Reason {
            /// Returns the subject of the reason.
            #[must_use]
            pub const fn kind(self) -> Kind {
                match self {
                    $(Self::$variant => Kind::$kind,)*
                    Self::Unknown => Kind::Other,
                }
            }
        }
    };
}

catalogue! {
    /// A broker has stopped calling its controller.
    BrokerSilent in Broker;
    /// No path of working edges leads to a broker.
    BrokerCutOff in Broker;
    /// A broker is unreachable within its grace period.
    BrokerAway in Broker;
    /// The repeated outages of a broker add up to more than its grace period.
    BrokerUnsteady in Broker;
    /// A broker has not reported since the controller's start.
    BrokerAwaited in Broker;
    /// A broker's release is too old for a bridge to this release.
    BrokerTooOld in Broker;
    /// A broker has more problems than its report lists.
    ReportCut in Broker;
    /// Two running brokers have one name.
    Duplicate in Duplicate;
    /// An edge is down.
    EdgeDown in Edge;
    /// The connection of a tenant on a dedicated edge is down.
    ConnectionDown in Edge;
    /// Messages wait for an edge.
    EdgeFull in Edge;
    /// Weights do not hold on a full line, whose rate the broker cannot find.
    LineUnfair in Edge;
    /// Messages wait long for the acknowledgement of a reachable broker.
    PathSlow in Edge;
    /// Routes avoid an edge that loses packets or fails repeatedly.
    EdgePenalised in Edge;
    /// A tenant has no path to brokers that are otherwise reachable.
    PathMissing in Edge;
    /// Routes take a metered edge, although an unmetered path is up.
    RouteMetered in Edge;
    /// A drained broker still relays.
    DrainUnfinished in Edge;
    /// A neighbour has broken the protocol.
    BridgeFault in Edge;
    /// A site does not reach its tenant's home.
    HomeCutOff in Edge;
    /// The broker's certificate expires soon, or is not valid.
    OwnCertificate in Certificate;
    /// The bundle expires soon, or has expired.
    BundleEnds in Bundle;
    /// A bundle was refused.
    BundleRefused in Bundle;
    /// A tenant's new rules have not arrived.
    RulesAwaited in Bundle;
    /// The bundle lacks changes of a tenant's administrators.
    RulesUndone in Bundle;
    /// A setting of the bundle needs a restart.
    RestartAwaited in Bundle;
    /// A file is not in force.
    FileRefused in File;
    /// The time of the last backup cannot be read.
    BackupUnknown in File;
    /// The last backup is old.
    BackupOld in File;
    /// Enrolment, renewal or the contact to the controller fails.
    Enrolment in Enrolment;
    /// A rekey is not finished.
    Rekey in Enrolment;
    /// The root's key is on the controller's machine.
    RootKey in Enrolment;
    /// The plan advertises a port that the broker's configuration lacks.
    PortClosed in Enrolment;
    /// The broker's configuration has an MQTT port that the plan lacks, so the broker has no store for its sessions.
    PortUnplanned in Enrolment;
    /// The operating system refuses something that makes the broker faster.
    System in System;
    /// The broker's clock differs from its controller's.
    ClockSkew in System;
    /// The broker's clock runs from a saved time that was restored at boot.
    ClockUnsynchronised in System;
    /// The broker's memory is nearly full.
    MemoryLow in System;
    /// The broker has nearly reached its limit of sessions.
    SessionsLow in System;
    /// The broker cannot serve the streams of its cell.
    CellNotReady in Cell;
    /// The disk is full.
    DiskFull in Disk;
    /// The disk is forecast to be full within a day.
    DiskLow in Disk;
    /// A tenant's quota is full.
    QuotaFull in Disk;
    /// A tenant's quota is nearly full, or is forecast to be full within a day.
    QuotaLow in Disk;
    /// The store's task does not respond.
    StoreSilent in Store;
    /// The store's files cannot be used.
    StoreFailed in Store;
    /// Files of the running store were deleted or replaced.
    StoreFilesLost in Store;
    /// The store has found damaged rows.
    StoreDamaged in Store;
    /// Commits have failed.
    CommitsFailed in Store;
    /// The store refuses all streams of a tenant.
    StreamsRefused in Store;
    /// Stored messages are missing.
    StreamsMissing in Store;
    /// The store has streams that it no longer serves.
    StreamsLeft in Store;
    /// A site lacks a stream that its home collects.
    StreamExpected in Store;
    /// A tenant has reached its limit of streams or consumers.
    CountFull in Store;
    /// The store lacks memory, or space for retained messages, even for clients within their shares.
    NoCapacity in Store;
    /// A consumer finishes no messages.
    QueueStuck in Consumer;
    /// A consumer produces dead letters.
    DeadLetters in Consumer;
    /// A forward waits for its receiver, or makes no progress.
    ForwardStalled in Consumer;
    /// Retention has deleted messages that a forward had not delivered.
    ForwardMissed in Consumer;
    /// A forward has set messages aside.
    ForwardDeadLetters in Consumer;
    /// The queue for another store drops acknowledged MQTT messages.
    QueueDrops in Queue;
    /// A source or a mirror has stopped.
    CopyStopped in Copy;
    /// A source or a mirror has missed messages.
    CopyMissed in Copy;
    /// A stream has set replicated messages aside.
    Quarantined in Copy;
    /// A home and a site disagree about a stream.
    SiteGap in Copy;
    /// Client certificates expire soon.
    CertificatesEnd in Clients;
    /// Client certificates have expired.
    CertificatesEnded in Clients;
    /// Client certificates are not valid yet, according to the broker's clock.
    CertificatesEarly in Clients;
    /// A limit of stored MQTT sessions is nearly used, or a client is above its share of it.
    SessionCapacity in Clients;
    /// A stream refuses messages at a limit of its own.
    StreamFull in Clients;
    /// A client is above its share, or above a limit that its owner has set.
    ClientLimit in Clients;
    /// Clients within their shares get no connection.
    ConnectionsRefused in Clients;
    /// A tenant has nearly used its memory, or all its sessions.
    TenantLow in Clients;
    /// Devices at a site publish for a stream that only the home has.
    FarTopics in Clients;
    /// Acknowledged messages of devices at a site reach no stream and no subscriber.
    MessagesUnreceived in Messages;
    /// All publishes of a client are refused.
    PublishesRefused in Clients;
    /// A device is repeatedly disconnected.
    DeviceFailing in Clients;
    /// A proxy for devices with passwords does not run.
    ProxyStopped in Clients;
    /// A proxy for devices with passwords refuses all devices of a port.
    ProxyFailing in Clients;
    /// A proxy for devices with passwords refuses some logins, or soon will.
    ProxyFlawed in Clients;
    /// Messages were dropped.
    Dropped in Messages;
    /// Operations or handshakes were refused.
    Refused in Messages;
}
