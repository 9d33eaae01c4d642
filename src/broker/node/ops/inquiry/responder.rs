//! Responds to *inquiries*, diagnostic requests about a tenant, that arrive as messages from clients of any broker. A
//! queue has a task only while it has requests, so idle tenants cost nothing.
//!
//! A response is routed like a response of the stream store: only to the requesting session, and to no other subscriber
//! of its reply subject.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use glocal_core::deny::{Access, Deny};
use glocal_core::inquiry::inquiry_name;
use glocal_core::limits::RELIABLE_TICK_MS;
use glocal_core::policy::DenyLine;
use glocal_core::sender;
use glocal_core::tenant::Tenant;
use glocal_engine::driver::Command;
use glocal_engine::inquiry::usage::Report;
use glocal_engine::inquiry::{InquiryRequester, Question, Rank};
use glocal_engine::session::client::Effects;
use glocal_engine::session::home_port::{Port, Response};
use glocal_engine::shared::inquiries::{Inquiry, QueueKey};
use glocal_protocol::{Refusal, RefusalCode, encode, parse_question};
use tokio::sync::Semaphore;

use super::{InquiryJob, disconnect, own_site};
use crate::context::Context;

/// Pause after each inquiry of a queue, in milliseconds. It limits the rate to 20 per second.
const INQUIRY_PAUSE_MS: u64 = 50;

/// Starts a task for each new queue, until the node ends.
pub(crate) async fn serve(context: Context) {
    let thread = Arc::new(Semaphore::new(1));
    let opened = || poll_fn(|cx| context.shared.inquiries.poll_opened(cx));
    while let Some(keys) = context.stop.run_until_cancelled(opened()).await {
        for key in keys {
            let queue = serve_queue(context.clone(), key, Arc::clone(&thread));
            context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(Box::pin(queue)));
        }
    }
}

/// Responds to the inquiries of one queue, one at a time.
async fn serve_queue(context: Context, key: QueueKey, thread: Arc<Semaphore>) {
    // A tenant keeps its key until the node stops.
    let Some(tenant) = context.shared.tenants().by_key(key.tenant).cloned() else { return };
    let job = InquiryJob { context: &context, payer: Some((&tenant, &thread)) };
    let mut port = Port::open(&context.shared, Arc::clone(&tenant));
    while let Some(inquiry) = context.shared.inquiries.take(key) {
        let payload = match answer(&job, &tenant, &inquiry).await {
            Ok(payload) if payload.len() <= context.shared.max_payload_bytes as usize => payload,
            Ok(_) => encode(&Refusal::from("the answer is larger than the fabric's max_payload".to_owned())).into(),
            Err(refusal) => encode(&refusal).into(),
        };
        let to = inquiry.reply;
        let response =
            Response { to, shown: None, reply: String::new(), headers: Bytes::new(), payload, is_delivery: false };
        send(&context, &tenant, &mut port, response).await;
        tokio::time::sleep(Duration::from_millis(INQUIRY_PAUSE_MS)).await;
    }
}

/// Authorises an inquiry, and returns the payload of its response.
async fn answer(job: &InquiryJob<'_>, tenant: &Arc<Tenant>, inquiry: &Inquiry) -> Result<Bytes, Refusal> {
    let context = job.context;
    let question = parse_question(&inquiry.payload)?;
    let role = context.trust().role_of(inquiry.sender.tenant());
    let asker = InquiryRequester::of(tenant, &inquiry.sender, role).filter(|asker| asker.may_ask(&question));
    let Some(asker) = asker else { return Err(refuse(context, tenant, inquiry)) };

    let answer = match question {
        Question::Usage(query) => {
            let report = job.usage(Some(tenant), query).await?;
            return Ok(encode_within(report, context.shared.max_payload_bytes as usize));
        }
        Question::Trace(probe) => encode(&job.trace(tenant, asker, probe).await?),
        Question::Disconnect { session, run } => {
            encode(&disconnect(context, Some(tenant), session, run.as_deref(), &inquiry.sender.to_string())?)
        }
        Question::EndStored(selection) => {
            encode(&job.end_stored(tenant, selection, sender::value_of(&inquiry.sender)).await?)
        }
        Question::Site => encode(&own_site(context, tenant)),
        Question::Confinement => encode(&job.confinement(tenant).await?),
        Question::Brokers => {
            // The names of other tenants must cross no edge.
            let is_local = inquiry.reply.origin == context.shared.own;
            let is_own_tenant = inquiry.sender.tenant() == tenant.id();
            encode(&job.brokers(tenant, asker.rank == Rank::Superuser && is_local && is_own_tenant).await?)
        }
    };
    Ok(answer.into())
}

/// Counts and logs an inquiry for which the sender lacks permission. Returns the refusal to send.
fn refuse(context: &Context, tenant: &Tenant, inquiry: &Inquiry) -> Refusal {
    tenant.counters().deny(Access::Read, Deny::Role);
    let name = inquiry_name(&context.shared.node);
    let line =
        DenyLine { access: Access::Read, destination: name.as_bytes(), principal: &inquiry.sender, reason: Deny::Role };
    if let Some(line) = line.record(tenant, context.clock.now()) {
        tracing::warn!("{line}");
    }
    Refusal::new(RefusalCode::Role, "only the tenant's administrators and superusers may ask this")
}

/// Encodes a report. Its lists are halved until it has at most `bytes_max`, or until they have one row.
fn encode_within(mut report: Report, bytes_max: usize) -> Bytes {
    loop {
        let payload = serde_json::to_vec(&report).unwrap_or_default();
        let rows = report.sessions.len().max(report.agents.len()).max(report.stored.len()).max(report.holders.len());
        if payload.len() <= bytes_max || rows <= 1 {
            return payload.into();
        }
        report.sessions.truncate(rows / 2);
        report.agents.truncate(rows / 2);
        report.stored.truncate(rows / 2);
        report.holders.truncate(rows / 2);
    }
}

/// Sends a response. If its queue is full, retries until the response is sent or the port drops it.
async fn send(context: &Context, tenant: &Tenant, port: &mut Port, answer: Response) {
    let shared = &context.shared;
    let mut effects = Effects::default();
    port.send(shared, answer, context.clock.now(), &mut effects.batch);
    effects.flush(shared, context.clock.now());
    while port.is_waiting() {
        tokio::time::sleep(Duration::from_millis(RELIABLE_TICK_MS)).await;
        port.retry(shared, context.clock.now(), &mut effects.batch);
        effects.flush(shared, context.clock.now());
    }
    context.control.apply_for(tenant.key(), Command::end_finished(&mut effects.batch).collect()).await;
}

#[cfg(test)]
mod tests {
    use glocal_engine::inquiry::usage::{Holder, Stored};

    use super::*;

    #[test]
    fn a_long_list_of_stored_sessions_is_cut_to_the_size_of_a_message() {
        let report =
            Report { stored: vec![Stored::default(); 100], holders: vec![Holder::default(); 200], ..Report::default() };
        let payload = encode_within(report, 1024);
        let report: Report = serde_json::from_slice(&payload).unwrap();
        assert!(payload.len() <= 1024 && !report.stored.is_empty());
    }
}
