//! Applies changes to a live connection between two brokers (*bridge*): new sets of allowed tenants, and new versions
//! of the bundle.
//!
//! This runs in the task of the control stream. A set is applied before it is announced, so the peer never sends
//! messages of a tenant that is not accepted yet. A bundle's head (its common part) and sections (one for each tenant)
//! are verified exactly as at the start of the node.

use std::sync::{Arc, Weak};

use glocal_config::{Config, TenantSet};
use glocal_core::access::bundle::{EncodedSection, HeldBundle};
use glocal_core::mesh::edge::Pace;
use glocal_core::name::TenantId;
use glocal_core::queue::inbox::Lanes as _;
use glocal_core::time::Time;
use glocal_engine::bridge::allowance::Allowance;
use glocal_engine::bridge::gossip::{Arrival, Gossip};
use glocal_engine::driver::{Change, Command};
use glocal_engine::shared::link::Link;
use glocal_os::clock::unix_now;
use glocal_wire::bundle::Envelope;
use glocal_wire::control::{AllowedApplied, Control};

use super::allowed::own_macs;
use super::control_stream::ControlWriter;
use super::dedicated::TenantConnections;
use super::ended::Ended;
use crate::context::Context;
use crate::context::edges::status::Failure;
use crate::context::reloader::{BundleRefusal, Refused};
use crate::trust::tls::pace::Timers;
use crate::trust::{BundleFileError, UnverifiedHead, section_piece, verify_head};

/// Maximum number of sections that are applied together.
const SECTIONS_PER_BATCH_MAX: usize = 256;
/// Time without traffic that counts as a pause, in milliseconds.
const PAUSE_MS: u64 = 2_000;
/// Bytes that keep-alives and probes may take in a pause.
const PAUSE_BYTES_MAX: u64 = 3_000;

/// State of one bridge that follows changes of the bundle and the configuration.
pub(super) struct Follower<'b> {
    context: &'b Context,
    link: &'b Link,
    connection: &'b quinn::Connection,
    allowance: Allowance,
    /// `Some` on a dedicated edge.
    tenants: Option<TenantConnections>,
    gossip: Gossip,
    /// Configuration at the last check.
    config: Arc<Config>,
    /// Bundle at the last check.
    holding: Weak<HeldBundle>,
    /// Received sections that are not applied yet.
    pending_sections: Vec<EncodedSection>,
    /// Version of this broker's bundle at which the peer last claimed a newer one. One claim is accepted per version.
    claim_accepted_at: Option<(u64, u64)>,
    /// Timers that this broker has requested in its dial, or `None` if the peer has dialled.
    requested_timers: Option<Timers>,
    /// Start of the wait for a pause, with the bytes that the connection had carried by then.
    pause_window: Option<(Time, u64)>,
}

impl<'b> Follower<'b> {
    pub(super) fn new(
        context: &'b Context,
        link: &'b Link,
        connection: &'b quinn::Connection,
        allowance: Allowance,
        tenants: Option<TenantConnections>,
        requested_timers: Option<Timers>,
    ) -> Self {
        Self {
            context,
            link,
            connection,
            allowance,
            tenants,
            gossip: Gossip::new(link.edge().name().clone(), context.clock.now()),
            config: context.config(),
            holding: Weak::new(),
            pending_sections: Vec::new(),
            claim_accepted_at: None,
            requested_timers,
            pause_window: None,
        }
    }

    /// Waits for an event of the tenants' connections. Cancel-safe.
    pub(super) fn woken(&self) -> impl Future<Output = ()> + use<> {
        let wake = self.tenants.as_ref().map(|tenants| (tenants.wake(), tenants.wake_at()));
        let clock = self.context.clock;
        async move {
            match wake {
                Some((wake, Some(at))) => tokio::select! {
                    () = wake.notified() => {}
                    () = tokio::time::sleep_until(clock.instant(at)) => {}
                },
                Some((wake, None)) => wake.notified().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Notes that the peer is ready, and admits tenants' connections.
    pub(super) fn peer_is_ready(&mut self) {
        if let Some(tenants) = &mut self.tenants {
            tenants.peer_is_ready();
            tenants.reconcile(&self.allowance.sendable_tenants(), &self.allowance.accepted_tenants());
        }
    }

    /// Closes the tenants' connections. Returns when they read no more data.
    pub(super) async fn end(self) {
        if let Some(tenants) = self.tenants {
            tenants.end().await;
        }
    }

    /// Handles events of the tenants' connections. Routes are updated before a new connection starts, and before it
    /// replaces one that has ended.
    pub(super) async fn follow_tenants(&mut self) {
        if self.tenants.is_none() {
            return;
        }
        let accepts = self.allowance.accepted_tenants();
        loop {
            if self.tenants.as_mut().is_some_and(|tenants| tenants.handle_events(&accepts)) {
                self.apply().await;
            }
            if !self.tenants.as_mut().is_some_and(TenantConnections::start) {
                return;
            }
        }
    }

    /// Returns the link of the bridge.
    pub(super) const fn link(&self) -> &'b Link {
        self.link
    }

    /// Applies changes of the bundle and the configuration, and then announces them to the peer. If nothing has
    /// changed, the cost on a shared edge does not depend on the number of tenants.
    pub(super) async fn check_for_changes(&mut self, control: &ControlWriter) -> Result<(), Ended> {
        let context = self.context;
        self.flush().await;
        let revision = context.shared.policy().epoch();
        if revision != self.allowance.revision() {
            let own = own_macs(context, self.link, self.connection)?;
            let frames = self.allowance.change(own, context.shared.bundle(), revision);
            self.apply().await;
            for frame in frames {
                control.send(&frame.into()).await?;
            }
        }
        self.follow_tenants().await;

        let holding = context.reloader.holding();
        let config = context.config();
        let now = context.clock.now();
        let before = std::mem::replace(&mut self.config, Arc::clone(&config));
        let is_reconfigured =
            !Arc::ptr_eq(&before, &config) && tenants_of(&before, self.link) != tenants_of(&config, self.link);
        self.check_acks(now)?;
        if is_reconfigured {
            self.gossip.retry_declined();
        }
        if is_reconfigured || self.holding.as_ptr() != Arc::as_ptr(&holding) {
            self.check_timing(&holding)?;
            self.holding = Arc::downgrade(&holding);
            self.announce_bundle(&holding, now);
        } else {
            self.gossip.tick(&holding, now);
        }
        Ok(())
    }

    /// Queues the announcements of the current bundle for the peer.
    fn announce_bundle(&mut self, holding: &Arc<HeldBundle>, now: Time) {
        self.gossip.sync_with_bundle(holding, allowed_by_config(self.context, self.link), now);
        self.gossip.note_base(holding);
    }

    /// Ends the bridge if the edge has become metered since the dial, or is no longer metered. A connection cannot
    /// change its timers.
    fn check_timing(&self, holding: &HeldBundle) -> Result<(), Ended> {
        match self.requested_timers.map(|timers| timers.pace == Pace::Metered) {
            Some(asked) if asked != holding.bundle().is_metered(self.link.edge().name()) => {
                let change = if asked { "is no longer metered" } else { "has become metered" };
                Err(Ended::new(Failure::Closed, format!("the edge {change}, and is dialled again")))
            }
            _ => Ok(()),
        }
    }

    /// Ends the bridge if the stated rates have become very asymmetric, because only a new connection can get rare
    /// acknowledgements. It waits for a pause in the traffic, because the end of a bridge drops its queued messages.
    ///
    /// Rare acknowledgements do no harm on a symmetric link, so the opposite change ends no bridge.
    fn check_acks(&mut self, now: Time) -> Result<(), Ended> {
        let has_frequent_acks = self.requested_timers.is_some_and(|timers| !timers.has_rare_acks);
        // A dedicated edge has its traffic on the tenants' connections, which request rare acknowledgements when they
        // are next dialled.
        if !has_frequent_acks || self.tenants.is_some() || !self.config.path_of(self.link.edge().name()).is_asymmetric()
        {
            return Ok(());
        }
        let stats = self.connection.stats();
        let wire_bytes = stats.udp_rx.bytes + stats.udp_tx.bytes;
        let (since, bytes_before) = *self.pause_window.get_or_insert((now, wire_bytes));
        if now < since.plus_millis(PAUSE_MS) {
            return Ok(());
        }
        self.pause_window = Some((now, wire_bytes));
        let has_backlog = !self.link.inbox().with(|lanes| lanes.is_empty());
        if has_backlog || wire_bytes - bytes_before > PAUSE_BYTES_MAX {
            return Ok(());
        }
        Err(Ended::new(Failure::Closed, "the edge's rates have become asymmetric, and it is dialled again"))
    }

    /// Handles a frame of the peer. Returns the frame if it is not about changes.
    pub(super) async fn on_frame(&mut self, frame: Control, control: &ControlWriter) -> Result<Option<Control>, Ended> {
        let context = self.context;
        let now = self.context.clock.now();
        let holding = context.reloader.holding();
        let fault = |error: glocal_engine::bridge::gossip::GossipFault| Ended::new(Failure::Fault, error);
        match frame {
            Control::AllowedUpdate(frame) => {
                if let Some(arrived) = self.allowance.on_update(frame, now)? {
                    let mut commands = vec![self.apply_to_connections()];
                    if arrived.bundle == context.shared.bundle() {
                        // Records that the peer could not use with another bundle are sent again.
                        commands.push(Command::Change(Change::PeerHasBundle { edge: self.link.edge().key() }));
                    }
                    context.control.apply(commands).await;
                    control.send(&AllowedApplied { generation: arrived.generation }.into()).await?;
                }
            }
            Control::AllowedApplied(frame) => {
                if self.allowance.on_applied(&frame) {
                    self.apply().await;
                }
            }
            Control::BundleNotice(notice) => {
                self.gossip.on_notice(notice, &holding, now);
                let ours = context.shared.bundle();
                if self.gossip.is_behind(&holding) && self.claim_accepted_at != Some(ours) {
                    // The claim is accepted once per version of this broker's bundle, so a false claim has little
                    // effect.
                    self.claim_accepted_at = Some(ours);
                    self.link.edge().begin_grace_period(now);
                }
                self.announce_bundle(&holding, now);
            }
            Control::SectionOffer(offer) => self.gossip.on_offer(&offer, &holding, now),
            Control::BundleGet(get) => self.gossip.on_get(get).map_err(fault)?,
            Control::BundlePart(part) => {
                let arrival = self.gossip.on_part(part, now).map_err(fault)?;
                if let Some(arrival) = arrival.and_then(|arrival| self.gossip.restore(arrival, &holding)) {
                    self.on_arrival(arrival).await;
                }
                if self.gossip.has_no_open_request() || self.pending_sections.len() >= SECTIONS_PER_BATCH_MAX {
                    self.flush().await;
                }
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    /// Returns the next frame about bundles.
    pub(super) fn next(&mut self) -> Option<Control> {
        let configured = allowed_by_config(self.context, self.link);
        self.gossip.next(&self.context.reloader.holding(), configured)
    }

    pub(super) fn has_next(&self) -> bool {
        self.gossip.has_next()
    }

    /// Applies the sets of tenants that the edge sends and accepts, to the tenants' connections and to the routes.
    async fn apply(&mut self) {
        let command = self.apply_to_connections();
        self.context.control.apply(vec![command]).await;
    }

    /// Applies both sets to the tenants' connections. Returns the command that applies them to the routes.
    fn apply_to_connections(&mut self) -> Command {
        let edge = self.link.edge().key();
        let mut sends = self.allowance.sendable_tenants();
        let mut accepts = self.allowance.accepted_tenants();
        let now = self.context.clock.now();
        if let Some(tenants) = &mut self.tenants {
            tenants.reconcile(&sends, &accepts);
            sends = tenants.carried(&sends);
            accepts = tenants.carried(&accepts);
        }
        Command::Change(Change::Edge { edge, sends, accepts, now })
    }

    /// Handles a completely received head or section. A section is queued until [`Self::flush`].
    async fn on_arrival(&mut self, arrival: Arrival) {
        let Arrival { digest, is_head, bytes } = arrival;
        let from = self.link.edge().peer().to_string();
        if is_head {
            if !self.on_head(&bytes, digest, &from).await {
                self.gossip.reject(digest, self.context.clock.now());
            }
            return;
        }
        // The controller or another neighbour may have brought this section, or a newer head, since it was requested.
        if glocal_pki::sha256(&bytes) == digest && !self.context.reloader.holding().wants(&digest) {
            return;
        }
        match self.on_section(bytes, digest) {
            Ok(piece) => self.pending_sections.push(piece),
            Err(refused) => {
                self.gossip.decline(digest);
                self.context.reloader.refusals.record(&refused, &from, self.context.clock.now());
            }
        }
    }

    /// Returns true if the head was accepted.
    async fn on_head(&self, bytes: &[u8], digest: [u8; 32], from: &str) -> bool {
        let context = self.context;
        let trust = self.context.trust();
        let config = context.config();
        let verified = Envelope::decode(bytes).map_err(BundleFileError::from).and_then(|envelope| {
            let unsigned = UnverifiedHead {
                certificate: envelope.bundle_key_cert.into(),
                head: envelope.head.into(),
                signature: envelope.signature.into(),
            };
            verify_head(unsigned, trust.configured_roots(), config.bundle_min_version, unix_now())
        });
        let refused = match verified {
            Ok(signed) if signed.digest == digest => {
                return context.reloader.offer(context, signed, Vec::new(), false, from).await.is_ok();
            }
            Ok(_) => Refused::new(BundleRefusal::Malformed, "not the requested head"),
            Err(error) => Refused::new(BundleRefusal::of_file(&error), error),
        };
        context.reloader.refusals.record(&refused, from, context.clock.now());
        false
    }

    /// Decodes a section. The current head must list it, and the edge must allow its tenant.
    fn on_section(&self, bytes: bytes::Bytes, digest: [u8; 32]) -> Result<EncodedSection, Refused> {
        let holding = self.context.reloader.holding();
        let piece = match section_piece(&holding.signed().head, bytes) {
            Ok(Some(piece)) if piece.digest == digest => piece,
            Ok(_) => return Err(Refused::new(BundleRefusal::Section, "a section that the head does not list")),
            Err(error) => return Err(Refused::new(BundleRefusal::of_file(&error), error)),
        };
        let edge = self.link.edge().name();
        let is_configured = allowed_by_config(self.context, self.link);
        if !holding.admits(&piece, edge, is_configured(&piece.section.tenant)) {
            return Err(Refused::new(BundleRefusal::Section, format!("a section that edge '{edge}' may not carry")));
        }
        Ok(piece)
    }

    /// Applies all waiting sections together.
    async fn flush(&mut self) {
        if self.pending_sections.is_empty() {
            return;
        }
        let from = self.link.edge().peer().to_string();
        // The reloader counts and logs refused sections.
        let _ = self.context.reloader.add(self.context, std::mem::take(&mut self.pending_sections), &from).await;
    }
}

/// Returns a predicate for the tenants that local configuration allows on the edge.
fn allowed_by_config(context: &Context, link: &Link) -> impl Fn(&TenantId) -> bool + use<> {
    let allows = tenants_of(&context.config(), link);
    move |tenant| allows.as_ref().is_some_and(|allows| allows.matches(tenant))
}

fn tenants_of(config: &Config, link: &Link) -> Option<TenantSet> {
    config.edges.iter().find(|edge| edge.name == *link.edge().name()).map(|edge| edge.tenants.clone())
}
