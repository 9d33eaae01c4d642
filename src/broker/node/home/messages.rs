//! Passes routed messages to the *home*, the state machine that serves streams, and sends its responses and deliveries
//! back. It also checks the permissions of each message's sender on behalf of the home.

use std::sync::Arc;

use glocal_core::access::bundle::{Extent, Standing};
use glocal_core::access::identity::{Credential, Principal};
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::message::Message;
use glocal_core::name::{RawFilter, RawName};
use glocal_core::time::UnixTime;
use glocal_engine::session::home_port::{Port, Report, Response, StreamCopyRequest};
use glocal_engine::shared::caller::Caller;
use glocal_engine::shared::home_queues::{Arrival, HomeEvents, ReplicationResponse, Request, TenantArrivals};
use glocal_stream::keeper::{Answer, Author, Operation, Permissions, Target};

use super::Task;
use crate::context::Context;

impl Task {
    /// Returns true if a tenant's messages can be dequeued: the home has capacity for them, or they will be refused.
    pub(super) fn has_capacity(&self, tenant: TenantKey) -> bool {
        // Dequeue nothing while earlier refusals wait to be sent, because nothing else limits their queue.
        let is_behind = self.refusing.get(&tenant).is_some_and(Port::is_behind);
        !is_behind && (self.home.has_capacity(tenant) || !self.served.contains_key(&tenant) || !self.may_answer())
    }

    pub(super) fn on_news(&mut self, news: HomeEvents) {
        self.backlog.extend(news.tenants);
        if news.is_rerouted {
            self.follow_routes();
        }
        for answer in news.replication_responses {
            self.take_stream_copy(answer);
        }
    }

    /// Reports changed routes to the home: routes to brokers with pulls, and to the origins of sources and mirrors.
    pub(super) fn follow_routes(&mut self) {
        for tenant in std::mem::take(&mut self.routed) {
            let Some(served) = self.served.get_mut(&tenant) else { continue };
            served.port.follow_routes(&self.context.shared);
            served.port.follow_stores(&self.context.shared);
            self.routed.insert(tenant);
            self.report(tenant);
        }
    }

    /// Passes an origin's response to its source or mirror. No capacity check is needed, because the home's own
    /// requests limit these responses.
    fn take_stream_copy(&mut self, answer: ReplicationResponse) {
        let shared = &self.context.shared;
        if let Some(served) = self.served.get(&answer.tenant) {
            if let Some(site) = served.port.store_of(shared, &answer) {
                self.home.on_replication_response(
                    answer.tenant,
                    site.as_ref(),
                    &answer.key,
                    &answer.headers,
                    answer.payload,
                );
            }
        } else if let Some(tenant) = shared.tenants().by_key(answer.tenant) {
            tenant.counters().class(answer.class).dropped(DropReason::Gone, 1);
        }
    }

    /// Passes a batch of queued messages to the home, for each tenant for which it has capacity.
    pub(super) fn take_messages(&mut self) {
        let mut backlog = std::mem::take(&mut self.backlog);
        backlog.retain(|&tenant| {
            if !self.has_capacity(tenant) {
                return true;
            }
            let TenantArrivals { arrivals, since, remaining_since, has_more, is_overfull } =
                self.context.shared.reliable.home.take(tenant);
            // The tenant may have moved to another home since the messages were queued.
            let is_served = self.served.contains_key(&tenant) || self.open(tenant);
            let is_answering = is_served && self.may_answer();
            // Tell the home when the oldest queued message arrived, so that no lease expires while its acknowledgement
            // is queued.
            self.home.set_backlog(tenant, since);
            self.batch.work.begin();
            for arrival in arrivals {
                self.offer(tenant, arrival, is_answering);
            }
            self.home.set_backlog(tenant, remaining_since);
            self.home.set_overfull(tenant, is_overfull);
            has_more
        });
        self.backlog = backlog;
    }

    /// Passes one message to the home. While the home cannot respond, it queues only acknowledgements and pulls, up to
    /// its capacity, and other requests are refused.
    fn offer(&mut self, tenant: TenantKey, arrival: Arrival, is_answering: bool) {
        match arrival {
            Arrival::Request(Request { subject, headers, payload, reply, caller, mqtt }) => {
                let permissions = Arc::new(SenderPermissions {
                    context: Arc::clone(&self.context),
                    caller,
                    subject: Arc::clone(&subject),
                });
                let origin = reply.as_ref().map(|to| to.origin);
                let operation = Operation { subject, headers, payload, reply, permissions, mqtt };
                let is_lost = self.may_belong_to_lost_stream(tenant, &operation.subject);
                if is_lost || (!is_answering && (operation.can_be_refused() || !self.home.has_capacity(tenant))) {
                    let refusal = self.home.refuse_unserved(&operation);
                    return self.send_unserved(tenant, refusal.and_then(response));
                }
                if let Some(origin) = origin
                    && origin != self.context.shared.own
                    && (operation.is_pull() || operation.is_listen() || operation.is_replication_request())
                {
                    self.watch(tenant, origin);
                }
                self.home.offer(tenant, operation);
            }
            Arrival::Undelivered(to, reply) => self.home.undelivered(tenant, &to, &reply),
        }
    }

    /// Watches the route to a broker with pulls, so that no job is leased to that broker while it is unreachable.
    fn watch(&mut self, tenant: TenantKey, origin: BrokerIndex) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        served.port.watch(&self.context.shared, origin);
        self.routed.insert(tenant);
        self.report(tenant);
    }

    /// Dispatches the home's responses and deliveries to their targets.
    pub(super) fn send(&mut self, tenant: TenantKey, mut answers: Vec<Answer>) {
        self.take_local_answers(tenant, &mut answers);
        self.apply_interests(tenant);
        let Some(served) = self.served.get_mut(&tenant) else {
            return self.send_unserved(tenant, answers.into_iter().filter_map(response));
        };
        let shared = &self.context.shared;
        let now = self.context.clock.now();
        self.batch.work.begin();
        for answer in answers {
            match answer {
                Answer { awaits_interest: true, .. } if served.port.hold(&answer.payload) => served.held.push(answer),
                Answer { target: Target::Subject(name), payload, .. } => {
                    if let Some(tenant) = shared.tenants().by_key(tenant) {
                        self.context.advisor.publish(tenant, name, payload, now);
                    }
                }
                Answer { target: Target::Republished(subject), headers, payload, .. } => {
                    if let Some(tenant) = shared.tenants().by_key(tenant) {
                        self.context.advisor.republish(tenant, &subject, headers, payload, now);
                    }
                }
                Answer { target: Target::Store { site, stream }, reply, payload, .. } => {
                    let request =
                        StreamCopyRequest { site: site.as_ref(), stream: &stream, key: &reply, payload: &payload };
                    served.port.send_request(shared, request, now, &mut self.batch);
                    self.routed.insert(tenant);
                }
                answer => {
                    if let Some(response) = response(answer) {
                        served.port.send(shared, response, now, &mut self.batch);
                    }
                }
            }
        }
        self.announce(tenant);
        self.report(tenant);
    }

    /// Removes and carries out the answers that need no port: notices, log lines, and results for MQTT publishers.
    fn take_local_answers(&mut self, tenant: TenantKey, answers: &mut Vec<Answer>) {
        for internal in answers.extract_if(.., |answer| matches!(answer.target, Target::Broker(_) | Target::Log(_))) {
            match internal.target {
                Target::Broker(notice) => self.on_notice(tenant, notice),
                Target::Log(removal) => {
                    if let Some(id) = self.id(tenant) {
                        self.context.ops.removals.record(&id, *removal);
                    }
                }
                _ => {}
            }
        }

        // Publishers are notified after the deliveries above, or a publisher's next live message could overtake its
        // queued one.
        for answer in answers.extract_if(.., |answer| matches!(answer.target, Target::Publisher(..))) {
            if let Target::Publisher(to, queued) = answer.target {
                self.context.shared.notify_publisher(&to, queued);
            }
        }
    }

    /// Sends responses that need no open tenant: refusals, and the responses of a commit that completed after the
    /// tenant was closed.
    pub(super) fn send_unserved(&mut self, key: TenantKey, answers: impl IntoIterator<Item = Response>) {
        let shared = &self.context.shared;
        let Some(tenant) = shared.tenants().by_key(key).cloned() else { return };
        let now = self.context.clock.now();
        for response in answers {
            let port = self.refusing.entry(key).or_insert_with(|| Port::open(shared, Arc::clone(&tenant)));
            port.send(shared, response, now, &mut self.batch);
        }
        self.report_unserved(key);
    }

    fn report_unserved(&mut self, tenant: TenantKey) {
        let Some(port) = self.refusing.get_mut(&tenant) else { return };
        // No keeper on this broker tracks these deliveries any more, so the reports are discarded. The leases expire.
        port.take_reports();
        self.retries.note(tenant, port, false);
    }

    /// Sends responses that were held back until other brokers knew the subscriptions.
    pub(super) fn release(&mut self, tenant: TenantKey, mut answers: Vec<Answer>) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        for answer in &mut answers {
            answer.awaits_interest = false;
            served.port.release(&answer.payload);
        }
        self.send(tenant, answers);
    }

    /// Sends a tenant's responses that have waited for queue space or for processor time, and checks its other unsent
    /// messages.
    pub(super) fn retry(&mut self, tenant: TenantKey) {
        if let Some(port) = self.refusing.get_mut(&tenant) {
            port.retry(&self.context.shared, self.context.clock.now(), &mut self.batch);
            self.report_unserved(tenant);
        }
        let Some(served) = self.served.get_mut(&tenant) else { return };
        served.port.retry(&self.context.shared, self.context.clock.now(), &mut self.batch);
        self.report(tenant);
    }

    /// Reports to the home which messages are waiting or lost, and the state of the origins of sources and mirrors.
    fn report(&mut self, tenant: TenantKey) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        let unpublished_bytes = self.context.advisor.unsent_bytes(tenant);
        self.home.set_unsent(tenant, unpublished_bytes + served.port.unsent_bytes());
        self.retries.note(tenant, &served.port, unpublished_bytes > 0);
        for report in served.port.take_reports() {
            match report {
                Report::Undelivered(to, reply) => self.home.undelivered(tenant, &to, &reply),
                Report::Congested(origin, is_congested) => self.home.set_congested(tenant, origin, is_congested),
                Report::Backlogged(to, is_backlogged) => self.home.set_backlogged(tenant, to, is_backlogged),
                Report::Lost(origin) => self.home.lose_origin(tenant, origin),
                Report::Paced(site, pace) => self.home.set_pace(tenant, site.as_ref(), pace),
                Report::Reachable(site, is_reachable) => self.home.set_reachable(tenant, site.as_ref(), is_reachable),
            }
        }
    }
}

/// Returns the response that a port sends for an answer, or `None` for an advisory or a request, which have no
/// requester.
fn response(Answer { target, reply, headers, payload, is_delivery, .. }: Answer) -> Option<Response> {
    let Target::Requester { to, shown } = target else { return None };
    Some(Response { to, shown, reply, headers, payload, is_delivery })
}

/// Returns the permissions of the store that owns this port.
pub(super) fn permissions_of(context: &Arc<Context>, port: &Port) -> Arc<dyn Permissions> {
    Arc::new(SenderPermissions { context: Arc::clone(context), caller: port.caller(), subject: Arc::default() })
}

/// Permissions of the sender of one message. Each failed check is counted and logged.
struct SenderPermissions {
    context: Arc<Context>,
    caller: Caller,
    subject: Arc<str>,
}

impl SenderPermissions {
    /// Returns true if a check has succeeded. Otherwise counts and logs the refusal.
    fn passes(&self, access: Access, name: &str, checked: Result<(), Deny>) -> bool {
        let Err(reason) = checked else { return true };
        if let Some(line) = self.caller.refuse(access, name, reason, self.context.clock.now()) {
            tracing::warn!("{line}");
        }
        false
    }

    fn revokes(&self, credential: &Credential) -> bool {
        self.standing(credential) != Standing::Valid
    }

    fn standing(&self, credential: &Credential) -> Standing {
        self.context.trust().bundle().standing(credential)
    }

    fn principal(&self, credential: &Credential) -> Principal {
        credential.principal(self.context.trust().role_of(&credential.leaf.tenant))
    }
}

impl Permissions for SenderPermissions {
    fn is_own(&self) -> bool {
        self.passes(Access::Write, &self.subject, self.caller.check_own())
    }

    fn is_store(&self) -> bool {
        self.passes(Access::Write, &self.subject, self.caller.check_store(&self.context.shared))
    }

    fn comes_from_store(&self) -> bool {
        self.caller.check_store(&self.context.shared).is_ok()
    }

    fn usage(&self) -> Option<&glocal_core::usage::Tally> {
        Some(self.caller.tenant().usage())
    }

    fn is_home(&self) -> bool {
        self.caller.is_home(&self.context.shared)
    }

    fn site(&self) -> Option<glocal_core::name::SiteName> {
        self.caller.site(&self.context.shared)
    }

    fn store_awaits_import(&self) -> bool {
        self.context.streams.missing.is_undecided(self.caller.tenant().id())
    }

    fn is_administrator(&self) -> bool {
        self.passes(Access::Write, &self.subject, self.caller.check_administrator())
    }

    fn of_agent(&self, creator: &str) -> Option<Arc<dyn Permissions>> {
        let caller = self.caller.as_agent(&self.context.shared, creator)?;
        Some(Arc::new(Self { context: Arc::clone(&self.context), caller, subject: Arc::clone(&self.subject) }))
    }

    fn may_have_published(&self, message: &Message<'_>, published: UnixTime) -> bool {
        if message.author.is_empty() {
            return true;
        }
        let Some(author) = Credential::decode(message.author, published) else { return false };
        let check_rules = || self.caller.check_author(&self.context.shared, self.principal(&author), message);
        match self.standing(&author) {
            Standing::Valid | Standing::Replaced => check_rules().is_ok(),
            // The allow rules of a region are removed with it.
            Standing::RegionClosed => matches!(check_rules(), Ok(()) | Err(Deny::NotInAllowList)),
            Standing::Stolen => false,
        }
    }

    fn is_from_thief(&self, message: &Message<'_>, published: UnixTime) -> bool {
        let is_stolen = |author| self.standing(&author) == Standing::Stolen;
        !message.author.is_empty() && Credential::decode(message.author, published).is_none_or(is_stolen)
    }

    fn may_receive(&self, credential: &[u8], name: &str) -> bool {
        let reader = Credential::decode(credential, UnixTime(0));
        reader.is_some_and(|reader| self.caller.may_deliver(&self.principal(&reader), name))
    }

    fn is_revoked(&self, credential: &[u8]) -> bool {
        Credential::decode(credential, UnixTime(i64::MAX)).is_none_or(|credential| self.revokes(&credential))
    }

    fn is_replaced(&self, credential: &[u8]) -> bool {
        let credential = Credential::decode(credential, UnixTime(i64::MAX));
        credential.is_some_and(|credential| self.standing(&credential) == Standing::Replaced)
    }

    fn has_revocation(&self, credential: &[u8], used_at: UnixTime) -> bool {
        Credential::decode(credential, used_at).is_none_or(|credential| self.revokes(&credential))
    }

    fn credential(&self) -> &[u8] {
        self.caller.credential()
    }

    fn subjects_of_home(&self) -> Arc<[RawFilter]> {
        self.caller.subjects_of_home()
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        self.passes(Access::Read, filter.as_str(), self.caller.check_read(filter))
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        self.passes(Access::Write, name.as_str(), self.caller.check_write(&self.context.shared, name))
    }

    fn may_deliver_to(&self, name: RawName<'_>) -> bool {
        self.passes(Access::Write, name.as_str(), self.caller.check_deliver_subject(&self.context.shared, name))
    }

    fn author(&self) -> Author<'_> {
        let name = self.caller.name();
        if self.caller.check_own().is_ok() { Author::Agent(name) } else { Author::Guest(name) }
    }

    fn sender(&self) -> Option<String> {
        self.caller.full_name()
    }

    fn readable(&self, filter: &RawFilter) -> Extent {
        let observes = self.caller.observes(&self.context.shared, filter, |id| self.context.trust().role_of(id));
        if observes { Extent::All } else { self.caller.extent(Access::Read, filter) }
    }

    fn keeps_to_own(&self) -> bool {
        self.caller.is_restricted_to_own()
    }

    fn writes_all(&self, filter: &RawFilter) -> bool {
        self.caller.extent(Access::Write, filter) == Extent::All
    }
}
