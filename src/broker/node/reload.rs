//! Updates a running broker without a restart. It applies its own changed configuration, and newer bundles from files,
//! operators or other brokers.
//!
//! Every update is read, verified and prepared before anything changes. A refused update has no effect. A newer bundle
//! is stored, and then applied to all connections: those of clients and of brokers are checked again. An *edge*, a link
//! between two brokers, stops carrying removed tenants at once, and carries added ones when both ends agree. Only one
//! update runs at a time.
//!
//! This folder has the actions of the [`Reloader`]. Its state is part of the [`Context`].

mod administration;
mod awaited;
mod bundle_file;
mod configuration;
mod identity;
mod resign;
mod restore;
mod watch;

use std::sync::Arc;

use glocal_config::{Config, EdgeConfig, EdgeMode};
use glocal_core::access::bundle::{Bundle, EncodedSection, HeadRelation, HeldBundle, Section, SignedHead};
use glocal_core::mesh::edge::EdgeKey;
use glocal_core::mesh::routes::Brokers;
use glocal_core::tenant::Tenants;
use glocal_engine::driver::{Change, Command, Renewal};
use glocal_engine::shared::link::Link;
use glocal_os::clock::unix_now;
use glocal_protocol::revision::Revision;

use self::identity::put_in_force;
use crate::context::Context;
use crate::context::reloader::{BundleRefusal, Refused, Reloader, UpdateState};
use crate::start::{self, stored};
use crate::trust::{Trust, TrustError, check_signer};

pub use administration::request::answer_administrator;
pub use awaited::awaited;
pub use configuration::reloadable_keys;
pub(crate) use watch::watch;

/// Maximum number of keys that a node assigns to its own edges in one incarnation. It allows for fifty neighbours that
/// change often.
const EDGE_KEYS_MAX: usize = 4_096;

impl Reloader {
    /// Applies a bundle whose signature was verified. `complete` is true if it contains all sections that this node
    /// should have. Returns true if anything has changed.
    ///
    /// # Errors
    /// The reason for a refusal, already counted and logged.
    pub async fn offer(
        &self,
        context: &Context,
        signed: SignedHead,
        pieces: Vec<EncodedSection>,
        complete: bool,
        from: &str,
    ) -> Result<bool, Refused> {
        let mut update_state = self.update_lock.lock().await;
        let result = update_state.offer(context, signed, pieces, complete).await;
        let result = self.record_result(&update_state, result, context, from);
        self.restore(context, &mut update_state).await;
        result
    }

    /// Adds sections that the current head lists. Returns true if anything has changed.
    ///
    /// # Errors
    /// The reason for a refusal, already counted and logged.
    pub async fn add(&self, context: &Context, pieces: Vec<EncodedSection>, from: &str) -> Result<bool, Refused> {
        let mut update_state = self.update_lock.lock().await;
        let wanted: Vec<_> = pieces.into_iter().filter(|piece| update_state.holding.wants(&piece.digest)).collect();
        let result = update_state.add(context, wanted).await;
        let result = self.record_result(&update_state, result, context, from);
        self.restore(context, &mut update_state).await;
        result
    }

    /// Stores the current bundle again if the last attempt failed.
    async fn store_again(&self, context: &Context) {
        let update_state = self.update_lock.lock().await;
        if self.pending.is_unstored() {
            store(context, &update_state.raw, &update_state.holding);
        }
    }

    /// Removes grants that have expired, and outdated sections whose successors have not arrived.
    pub(crate) async fn expire(&self, context: &Context) {
        let mut update_state = self.update_lock.lock().await;
        update_state.remove_expired_grants(context).await;
        let Some(next) = update_state.holding.without_expired(unix_now()) else { return };
        let result = match next {
            Ok(next) => update_state.apply(context, next, None).await.map(|()| true),
            Err(error) => Err(Refused::new(BundleRefusal::Malformed, error)),
        };
        // Refusals were already counted and logged.
        let _ = self.record_result(&update_state, result, context, "outdated sections");
    }

    /// Handles a wall clock that was set back: restores the grants and files that had expired only because it was
    /// ahead.
    async fn follow_clock(&self, context: &Context) {
        tracing::info!("the clock was set back: reloading");
        let mut update_state = self.update_lock.lock().await;
        let has_expiring_grant = |section: &Arc<Section>| section.grants.iter().any(|grant| grant.expires.is_some());
        if update_state.holding.bundle().sections().any(has_expiring_grant) {
            update_state.renew_grants(context).await;
        }
        drop(update_state);
        self.reload(context).await;
    }

    /// Publishes a successful update to readers and connections, or records its refusal. Returns `result`.
    fn record_result(
        &self,
        update_state: &UpdateState,
        result: Result<bool, Refused>,
        context: &Context,
        from: &str,
    ) -> Result<bool, Refused> {
        match &result {
            Ok(true) => {
                let is_newer = self.holding().signed().digest != update_state.holding.signed().digest;
                self.refusals.settle(from, is_newer);
                self.publish(update_state, context);
            }
            Ok(false) => {}
            Err(refused) => self.refusals.record(refused, from, context.clock.now()),
        }
        result
    }

    /// Makes the current bundle visible to readers, and notifies the tasks that watch for changes.
    fn publish(&self, update_state: &UpdateState, context: &Context) {
        self.tenant_changes.lock().record(update_state.holding.bundle());
        self.bundle.replace(Arc::new(update_state.holding.clone()));
        context.changes.announce();
    }
}

impl UpdateState {
    /// Checks a head's signer and version, and applies the bundle. Returns true if anything has changed.
    async fn offer(
        &mut self,
        context: &Context,
        signed: SignedHead,
        pieces: Vec<EncodedSection>,
        complete: bool,
    ) -> Result<bool, Refused> {
        // The signer is checked first. A bundle from an unlisted signer must not raise `newest_seen`, which would stop
        // the re-signer.
        check_signer(&signed, &context.trust().signers(), unix_now())
            .map_err(|error| Refused::new(BundleRefusal::of_file(&error), error))?;
        let relation = self.holding.relation_of(&signed.head, &signed.digest);
        if relation != HeadRelation::Foreign {
            self.newest_seen = self.newest_seen.max((signed.head.epoch, signed.head.version));
        }
        // An older file may contain a section that the current head lists, too. An older head from a neighbour contains
        // no sections.
        let may_have_sections = relation == HeadRelation::Older && (complete || !pieces.is_empty());
        if !may_have_sections && let Some(reason) = BundleRefusal::of_relation(relation) {
            return Err(Refused::new(reason, self.describe_refused_head(&signed, reason)));
        }
        let next = self.holding.renewed(signed, pieces, complete, unix_now());
        let next = next.map_err(|error| Refused::new(BundleRefusal::Malformed, error))?;
        if next.is_same(&self.holding) {
            return Ok(false);
        }
        self.apply(context, next, None).await?;
        Ok(true)
    }

    /// Describes a refused head and the current one. Heads of the same version are told apart by their digests.
    fn describe_refused_head(&self, refused: &SignedHead, reason: BundleRefusal) -> String {
        let name = |signed: &SignedHead| {
            let version = Revision(signed.head.version).in_epoch(signed.head.epoch);
            if reason != BundleRefusal::Equivocation {
                return version;
            }
            let [a, b, c, d, ..] = signed.digest;
            format!("{version} with digest {:08x}", u32::from_be_bytes([a, b, c, d]))
        };
        format!("bundle {}, while {} is in force", name(refused), name(self.holding.signed()))
    }

    async fn add(&mut self, context: &Context, pieces: Vec<EncodedSection>) -> Result<bool, Refused> {
        if pieces.is_empty() {
            return Ok(false);
        }
        let next = self.holding.with_sections(pieces).map_err(|error| Refused::new(BundleRefusal::Malformed, error))?;
        self.apply(context, next, None).await?;
        Ok(true)
    }

    /// Applies a bundle and, if given, a configuration. If this fails, nothing has changed.
    async fn apply(&mut self, context: &Context, next: HeldBundle, raw: Option<Arc<Config>>) -> Result<(), Refused> {
        let raw = raw.unwrap_or_else(|| Arc::clone(&self.raw));
        let bundle = Arc::clone(next.bundle());
        let trust = next_trust(&context.trust(), &bundle, &raw);
        let trust = trust.map_err(|error| Refused::new(BundleRefusal::of_trust(&error), error))?;
        let config = start::with_known_edges(Config::clone(&raw), &bundle);
        if start::remarks(&config) != start::remarks(&context.config()) {
            start::log_remarks(&config);
        }
        let head = bundle.head();
        if head.max_payload_bytes != context.shared.max_payload_bytes {
            tracing::warn!(max_payload = head.max_payload_bytes, "the new max_payload takes effect at the next start");
        }

        // Keys of edges, brokers and tenants are never reused while the node runs, so they can run out.
        let too_many =
            |what: &str| Refused::new(BundleRefusal::TooMany, format!("too many {what}: restart the broker"));
        let new_edges = config.edges.iter().filter(|edge| find_link(&self.links, edge).is_none()).count();
        if self.links.len() + new_edges > EDGE_KEYS_MAX {
            return Err(too_many("edges were added since the start"));
        }
        let brokers = context.shared.brokers().renew(head.nodes.iter().map(|entry| entry.node.clone()));
        let brokers = Arc::new(brokers.ok_or_else(|| too_many("brokers were added since the start"))?);
        let tenants = context.shared.tenants().renew(start::sections(&config, &bundle, unix_now()));
        let tenants = tenants.map_err(|error| Refused::new(BundleRefusal::TooMany, error))?;
        let tenants = Arc::new(
            tenants.with_rate_ceilings(config.rates).with_memory_limits(glocal_config::memory::bounds(&config)),
        );

        // No step below can fail. A revocation must take effect even if the bundle cannot be stored.
        trust.unlock(&tenants, context.clock.now());
        if !next.is_same(&self.holding) {
            store(context, &raw, &next);
        }
        let first_new = self.links.len();
        let dialled = self.reconcile_links(context, &config, &tenants);
        put_in_force(context, trust);
        context.shared.set_log_allow(config.broker_security_log_allow);
        context.config.replace(Arc::new(config));
        context.edges.add(self.links.iter().skip(first_new).map(|link| Arc::clone(link.edge())));
        self.enforce(context, &bundle, tenants, brokers).await;
        // A dialler needs the state and the link of its edge, which exist only now.
        for link in dialled {
            context.bridges.dial_requests.push(link.edge().key());
        }

        self.raw = raw;
        self.holding = next;
        let epoch = bundle.head().epoch;
        let version = bundle.head().version;
        tracing::info!(epoch, version, tenants = bundle.sections().len(), "bundle {} is in force", Revision(version));
        Ok(())
    }

    /// Builds the next policy, and checks all sessions and bridges against it.
    async fn enforce(&mut self, context: &Context, bundle: &Arc<Bundle>, tenants: Arc<Tenants>, brokers: Arc<Brokers>) {
        self.epoch += 1;
        self.next_grant_expiry = tenants.next_grant_expiry();
        let policy = Arc::new(start::policy(self.epoch, tenants, &context.config(), bundle));
        let links = self.links.clone();
        let now = context.clock.now();
        let renewal = Renewal { bundle: Arc::clone(bundle), policy, brokers, links, now };
        context.control.apply(vec![Command::Change(Change::Renewal(Box::new(renewal)))]).await;
    }

    /// Removes the grants that have expired since the last policy.
    async fn remove_expired_grants(&mut self, context: &Context) {
        if self.next_grant_expiry.is_some_and(|expiry| unix_now() >= expiry) {
            self.renew_grants(context).await;
            tracing::info!("a grant has expired");
        }
    }

    /// Builds a policy with the grants that are valid now. Unlike a new trust epoch, this does not need a valid
    /// certificate of this node.
    async fn renew_grants(&mut self, context: &Context) {
        let now = unix_now();
        let shared = &context.shared;
        let bundle = Arc::clone(self.holding.bundle());
        // All tenants already have their keys, so this cannot fail.
        let Ok(tenants) = shared.tenants().renew(start::sections(&context.config(), &bundle, now)) else { return };
        let brokers = Arc::clone(&shared.brokers());
        self.enforce(context, &bundle, Arc::new(tenants), brokers).await;
    }

    /// Creates links for new edges, and retires edges that are not configured any more. Returns the links that need a
    /// dialler.
    fn reconcile_links(&mut self, context: &Context, config: &Config, tenants: &Tenants) -> Vec<Arc<Link>> {
        let before = context.config();
        start::shape_line(&context.shared, config, context.clock);
        let mut kept = Vec::new();
        let mut dialled = Vec::new();
        for edge in &config.edges {
            if let Some(link) = find_link(&self.links, edge) {
                if link.edge().is_retired() {
                    // The old dialler has stopped with the retired edge, or stops when it sees the new dialler.
                    dialled.push(Arc::clone(link));
                }
                let known = before.edges.iter().find(|known| known.name == edge.name);
                update_link(context, link, known, edge);
                kept.push(link.edge().key());
            } else {
                let key = EdgeKey(u32::try_from(self.links.len()).unwrap_or(u32::MAX));
                let link = start::link(edge, key, tenants, context.clock);
                self.links.push(Arc::clone(&link));
                kept.push(key);
                dialled.push(link);
            }
        }

        // A retired link stays in the list, because keys of edges are indexes.
        for link in self.links.iter().filter(|link| !kept.contains(&link.edge().key())) {
            link.edge().set_retired(true);
            close_bridge(context, link);
        }
        dialled
    }
}

/// Applies the configuration of an edge to its existing link. `known` is the previous configuration.
fn update_link(context: &Context, link: &Link, known: Option<&EdgeConfig>, edge: &EdgeConfig) {
    link.edge().set_retired(false);
    link.edge().set_stated_cost(edge.stated_cost());
    let is_dedicated = edge.mode == EdgeMode::Dedicated;
    if link.edge().is_dedicated() != is_dedicated {
        // The next bridge uses the new mode.
        link.edge().set_dedicated(is_dedicated);
        close_bridge(context, link);
    }
    start::attach_to_lines(link, edge);
    // Shaping starts a new token bucket, so an edge with the same limits keeps its old one.
    if !known.is_some_and(|known| has_same_limits(known, edge)) {
        start::shape(link, edge, context.clock);
    }
}

fn has_same_limits(a: &EdgeConfig, b: &EdgeConfig) -> bool {
    a.rate_bits_per_second == b.rate_bits_per_second
        && a.tenant_rate_bits_per_second == b.tenant_rate_bits_per_second
        && a.lane_bytes_max == b.lane_bytes_max
        && a.queue_bytes_max == b.queue_bytes_max
}

/// Returns the trust epoch for a bundle. If the bundle does not admit the current certificate, the files may contain a
/// new one that the previous bundle did not admit. Both then take effect together.
fn next_trust(before: &Trust, bundle: &Arc<Bundle>, config: &Config) -> Result<Trust, TrustError> {
    let with = |identity| before.renew(Arc::clone(bundle), start::trust_options(config), identity, unix_now());
    let renewed = with(before.identity().clone());
    if !matches!(renewed, Err(TrustError::OwnCertificate { .. })) {
        return renewed;
    }
    if let Ok(identity) = start::identity(config)
        && let Ok(trust) = with(identity)
    {
        return Ok(trust);
    }
    renewed
}

/// Stores a bundle. A failed attempt is retried later.
fn store(context: &Context, config: &Config, holding: &HeldBundle) {
    let pending = &context.reloader.pending;
    let Err(error) = stored::store(config, holding) else {
        pending.set_unstored(None);
        return;
    };
    let directory = config.state_dir.display();
    let head = &holding.signed().head;
    let revision = Revision(head.version).in_epoch(head.epoch);
    let text = format!("state_dir: {directory}: {error}: bundle {revision} will be lost at a restart");
    if pending.set_unstored(Some(text.clone())) {
        tracing::error!("{text}");
    }
}

/// Closes the bridge of an edge, if there is one.
fn close_bridge(context: &Context, link: &Link) {
    if let Some(status) = context.edges.get(link.edge().key()) {
        status.end_bridge();
    }
}

fn find_link<'l>(links: &'l [Arc<Link>], edge: &EdgeConfig) -> Option<&'l Arc<Link>> {
    links.iter().find(|link| *link.edge().name() == edge.name && *link.edge().peer() == edge.peer)
}
