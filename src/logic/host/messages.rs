//! Passes routed messages to the *home*, the state machine that serves streams, and sends its responses and deliveries
//! back.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_engine::session::home_port::{Port, Report, Response, StreamCopyRequest};
use glocal_engine::shared::home_queues::{Arrival, HomeEvents, ReplicationResponse, Request, TenantArrivals};
use glocal_stream::keeper::{Answer, Operation, Target};

use crate::permissions::SenderPermissions;
use crate::{Effect, Environment, Host};

impl<E: Environment> Host<E> {
    /// Returns true if a tenant's messages can be dequeued: the home has capacity for them, or they will be refused.
    pub(crate) fn has_capacity(&self, tenant: TenantKey) -> bool {
        // Dequeue nothing while earlier refusals wait to be sent, because nothing else limits their queue.
        let is_behind = self.refusing.get(&tenant).is_some_and(Port::is_behind);
        !is_behind && (self.home.has_capacity(tenant) || !self.served.contains_key(&tenant) || !self.may_answer())
    }

    /// Takes the events of the engine's queues for the stores.
    pub fn on_news(&mut self, news: HomeEvents) {
        self.backlog.extend(news.tenants);
        if news.is_rerouted {
            self.follow_routes();
        }
        for answer in news.replication_responses {
            self.take_stream_copy(answer);
        }
    }

    /// Reports changed routes to the home: routes to brokers with pulls, and to the origins of sources and mirrors.
    pub(crate) fn follow_routes(&mut self) {
        for tenant in std::mem::take(&mut self.routed) {
            let Some(served) = self.served.get_mut(&tenant) else { continue };
            served.port.follow_routes(&self.shared);
            served.port.follow_stores(&self.shared);
            self.routed.insert(tenant);
            self.report(tenant);
        }
    }

    /// Passes an origin's response to its source or mirror. No capacity check is needed, because the home's own
    /// requests limit these responses.
    fn take_stream_copy(&mut self, answer: ReplicationResponse) {
        let shared = &self.shared;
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
    pub(crate) fn take_messages(&mut self) {
        let mut backlog = std::mem::take(&mut self.backlog);
        backlog.retain(|&tenant| {
            if !self.has_capacity(tenant) {
                return true;
            }
            let TenantArrivals { arrivals, since, remaining_since, has_more, is_overfull } =
                self.shared.reliable.home.take(tenant);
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
                    authority: Arc::clone(&self.authority),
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
                    && origin != self.shared.own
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
        served.port.watch(&self.shared, origin);
        self.routed.insert(tenant);
        self.report(tenant);
    }

    /// Dispatches the home's responses and deliveries to their targets.
    pub(crate) fn send(&mut self, tenant: TenantKey, mut answers: Vec<Answer>) {
        self.take_local_answers(tenant, &mut answers);
        self.apply_interests(tenant);
        let Some(served) = self.served.get_mut(&tenant) else {
            return self.send_unserved(tenant, answers.into_iter().filter_map(response));
        };
        let shared = &self.shared;
        let now = self.environment.time();
        self.batch.work.begin();
        for answer in answers {
            match answer {
                Answer { awaits_interest: true, .. } if served.port.hold(&answer.payload) => served.held.push(answer),
                Answer { target: Target::Subject(name), payload, .. } => {
                    if let Some(tenant) = shared.tenants().by_key(tenant) {
                        self.advisor.publish(tenant, name, payload, now);
                    }
                }
                Answer { target: Target::Republished(subject), headers, payload, .. } => {
                    if let Some(tenant) = shared.tenants().by_key(tenant) {
                        self.advisor.republish(tenant, &subject, headers, payload, now);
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
                        self.environment.apply(Effect::Removed(id, removal));
                    }
                }
                _ => {}
            }
        }

        // Publishers are notified after the deliveries above, or a publisher's next live message could overtake its
        // queued one.
        for answer in answers.extract_if(.., |answer| matches!(answer.target, Target::Publisher(..))) {
            if let Target::Publisher(to, queued) = answer.target {
                self.shared.notify_publisher(&to, queued);
            }
        }
    }

    /// Sends responses that need no open tenant: refusals, and the responses of a commit that completed after the
    /// tenant was closed.
    pub(crate) fn send_unserved(&mut self, key: TenantKey, answers: impl IntoIterator<Item = Response>) {
        let shared = &self.shared;
        let Some(tenant) = shared.tenants().by_key(key).cloned() else { return };
        let now = self.environment.time();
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
    pub(crate) fn release(&mut self, tenant: TenantKey, mut answers: Vec<Answer>) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        for answer in &mut answers {
            answer.awaits_interest = false;
            served.port.release(&answer.payload);
        }
        self.send(tenant, answers);
    }

    /// Sends a tenant's responses that have waited for queue space or for processor time, and checks its other unsent
    /// messages.
    pub(crate) fn retry(&mut self, tenant: TenantKey) {
        if let Some(port) = self.refusing.get_mut(&tenant) {
            port.retry(&self.shared, self.environment.time(), &mut self.batch);
            self.report_unserved(tenant);
        }
        let Some(served) = self.served.get_mut(&tenant) else { return };
        served.port.retry(&self.shared, self.environment.time(), &mut self.batch);
        self.report(tenant);
    }

    /// Reports to the home which messages are waiting or lost, and the state of the origins of sources and mirrors.
    fn report(&mut self, tenant: TenantKey) {
        let Some(served) = self.served.get_mut(&tenant) else { return };
        let unpublished_bytes = self.advisor.unsent_bytes(tenant);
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
