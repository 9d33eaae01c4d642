//! Sends *inquiries*, diagnostic requests to brokers, over a client connection. Each inquiry is a request message in
//! the namespace of the tenant that it concerns.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use glocal_client::{Class, Client, Event, Message, Publish, Published, SubscribeError, Subscription};
use glocal_core::deny::Deny;
use glocal_core::inquiry::inquiry_name;
use glocal_core::name::NodeId;
use glocal_engine::inquiry::Question;
use glocal_protocol::{Refusal, RefusalCode};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::TryRecvError;

use crate::shared::terminal::failure::with_hint;

/// A client session over which a command sends inquiries.
pub(crate) struct Inquirer {
    pub(crate) client: Client,
    timeout: Duration,
}

/// Sends a session's inquiries about one tenant, and receives the responses in a private inbox.
pub(crate) struct TenantInquiries {
    client: Client,
    timeout: Duration,
    pub(crate) tenant: String,
    /// Prefix of qualified subjects in the tenant. It is empty for the session's own tenant.
    prefix: String,
    /// Prefix of the reply subjects. It is random, so other clients cannot guess it.
    inbox: String,
    replies: Subscription,
    events: broadcast::Receiver<Event>,
    /// Reason that the broker last gave for closing the session.
    goodbye: Option<String>,
    /// Number of inquiries sent so far, which is also the last token of the next reply subject.
    sent_count: usize,
}

impl Inquirer {
    pub(crate) const fn new(client: Client, timeout: Duration) -> Self {
        Self { client, timeout }
    }

    /// Subscribes to an inbox for inquiries about `tenant`, by default the session's own tenant.
    pub(crate) async fn open_inbox(&self, tenant: Option<&str>) -> anyhow::Result<TenantInquiries> {
        let session = self.client.whoami();
        let tenant = tenant.unwrap_or(&session.tenant).to_owned();
        let prefix = if tenant == session.tenant { String::new() } else { format!("T.{tenant}.ctrl.") };
        let inbox = format!("{}{:032x}.", session.inbox, random()?);
        let replies = match self.client.subscribe(&format!("{prefix}{inbox}*"), None).await {
            Ok(replies) => replies,
            Err(SubscribeError::Denied(denied)) => {
                let hint = match (prefix.is_empty(), session.role.as_str()) {
                    (true, _) => {
                        "this client is not allowed to receive responses; use the context of an administrator, who \
                         can also trace for it with --as"
                    }
                    (false, _) if denied.code == Deny::SealedElsewhere.code() => {
                        "connect to one of the tenant's member brokers, which the plan lists in 'sealed_at'"
                    }
                    (false, _) if denied.code == Deny::ConfinedTenant.code() => {
                        "connect to a broker outside its sites, such as its home"
                    }
                    (false, "SUPERUSER") => "check the tenant's name, and connect to a broker that serves it",
                    (false, _) => "only superusers may ask about another tenant",
                };
                let error = anyhow::anyhow!("you cannot ask about '{tenant}': {} ({})", denied.text, denied.code);
                return Err(with_hint(error, hint));
            }
            Err(error) => return Err(error.into()),
        };
        let (client, events) = (self.client.clone(), self.client.events());
        Ok(TenantInquiries {
            client,
            timeout: self.timeout,
            tenant,
            prefix,
            inbox,
            replies,
            events,
            goodbye: None,
            sent_count: 0,
        })
    }

    pub(super) async fn close(self) {
        self.client.close().await;
    }
}

impl TenantInquiries {
    /// Sends an inquiry to one broker, by default the session's broker. A refusal or a timeout is an error.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &mut self,
        node: Option<&str>,
        question: Question,
    ) -> anyhow::Result<T> {
        let node = node.map_or_else(|| self.client.whoami().node.clone(), str::to_owned);
        let response = self.exchange(vec![(node.clone(), question)]).await.pop();
        response.unwrap_or_else(|| Err(String::new().into())).map_err(|refusal| {
            let error = anyhow::anyhow!("{node}: {}", refusal.error);
            if refusal.code == Some(RefusalCode::Role) {
                with_hint(
                    error,
                    "use the --context of an administrator, or run the command on a broker's machine with --tenant",
                )
            } else {
                error
            }
        })
    }

    /// Sends inquiries to several brokers concurrently. Returns a response or a failure reason for each, in the same
    /// order.
    pub(crate) async fn ask_all<T: DeserializeOwned>(
        &mut self,
        questions: Vec<(String, Question)>,
    ) -> Vec<Result<T, String>> {
        let responses = self.exchange(questions).await;
        responses.into_iter().map(|response| response.map_err(|refusal| refusal.error)).collect()
    }

    /// Sends the inquiries, and collects responses until all have arrived or the timeout expires. A response is matched
    /// to its inquiry by the number in its reply subject, so late responses to earlier calls are ignored.
    async fn exchange<T: DeserializeOwned>(&mut self, questions: Vec<(String, Question)>) -> Vec<Result<T, Refusal>> {
        let first = self.sent_count;
        self.sent_count += questions.len();
        let mut responses: Vec<Option<Result<T, Refusal>>> = questions.iter().map(|_| None).collect();
        let mut sends = FuturesUnordered::new();
        for (index, (node, question)) in questions.iter().enumerate() {
            let request = self.request(node, question, first + index);
            let client = self.client.clone();
            sends.push(async move { (index, send(&client, request).await) });
        }

        let deadline = tokio::time::Instant::now() + self.timeout;
        while responses.iter().any(Option::is_none) {
            let (index, response) = tokio::select! {
                () = tokio::time::sleep_until(deadline) => break,
                Some((index, sent)) = sends.next() => match sent {
                    Ok(()) => continue,
                    Err(reason) => (Some(index), Err(reason.into())),
                },
                Some(reply) = self.replies.next() => {
                    (inquiry_number(&reply, &self.tenant).and_then(|number| number.checked_sub(first)), decode(reply.payload()))
                }
            };
            if let Some(slot @ None) = index.and_then(|index| responses.get_mut(index)) {
                *slot = Some(response);
            }
        }

        let cause = self.cause_of_silence();
        let timed_out = || Err(format!("it has not answered within {:?}; {cause}", self.timeout).into());
        responses.into_iter().map(|response| response.unwrap_or_else(timed_out)).collect()
    }

    fn cause_of_silence(&mut self) -> String {
        loop {
            match self.events.try_recv() {
                Ok(Event::Goodbye { text, .. }) => self.goodbye = Some(text),
                Ok(Event::Connected { .. }) => self.goodbye = None,
                Ok(_) | Err(TryRecvError::Lagged(_)) => {}
                Err(_) => break,
            }
        }
        match &self.goodbye {
            _ if self.client.is_connected() => {
                "it may have just failed, or a full lane holds the question up".to_owned()
            }
            Some(text) => format!("the broker of this command has ended its session: {text}"),
            None => "this command has lost the connection to its broker".to_owned(),
        }
    }

    fn request(&self, node: &str, question: &Question, number: usize) -> Result<Publish, String> {
        let node = NodeId::parse(node).map_err(|error| error.to_string())?;
        let payload = serde_json::to_vec(question).map_err(|error| error.to_string())?;
        Ok(Publish {
            class: Some(Class::Ctrl),
            reply: Some(format!("{}{number}", self.inbox)),
            ack: true,
            ..Publish::new(format!("{}{}", self.prefix, inquiry_name(&node)), payload)
        })
    }
}

/// Sends a request, and waits until the session's broker has acknowledged it.
async fn send(client: &Client, request: Result<Publish, String>) -> Result<(), String> {
    // The caller reports each broker that does not respond, so the details of a network partition are ignored here.
    match client.publish_reporting(&request?).await.map_err(|error| error.to_string())?.0 {
        Published::Acknowledged { targets: 0 } => {
            Err("it does not take the question: it is out of reach, or asked too often".to_owned())
        }
        _ => Ok(()),
    }
}

/// Returns the number of the inquiry that `reply` responds to, or `None` if a client sent the reply. A broker's
/// messages have the tenant itself as their sender.
fn inquiry_number(reply: &Message, tenant: &str) -> Option<usize> {
    if reply.sender() != Some(tenant) {
        return None;
    }
    reply.subject().rsplit('.').next()?.parse().ok()
}

fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, Refusal> {
    let malformed = |error: serde_json::Error| Refusal::from(format!("its answer is malformed: {error}"));
    let response: Value = serde_json::from_slice(payload).map_err(malformed)?;
    // The fields of most reports have defaults, so an error of any form would pass for an empty report.
    if response.get("error").is_some() {
        return Err(Refusal::deserialize(response).unwrap_or_else(malformed));
    }
    T::deserialize(response).map_err(malformed)
}

fn random() -> anyhow::Result<u128> {
    let mut bytes = [0; 16];
    let filled = rustls::crypto::aws_lc_rs::default_provider().secure_random.fill(&mut bytes);
    filled.map_err(|_| anyhow::anyhow!("the system has no random numbers"))?;
    Ok(u128::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn an_answer_is_a_report_or_a_refusal_with_its_code() {
        let decode = |json: &str| decode::<BTreeMap<String, u8>>(json.as_bytes());
        assert_eq!(decode(r#"{"sessions":1}"#).unwrap()["sessions"], 1);
        assert_eq!(decode(r#"{"error":"no","code":"role"}"#).unwrap_err().code, Some(RefusalCode::Role));
        assert_eq!(decode(r#"{"error":"administrators"}"#).unwrap_err().code, None);
        assert!(decode(r#"{"error":1}"#).unwrap_err().error.starts_with("its answer is malformed"));
        assert!(decode("{").unwrap_err().error.starts_with("its answer is malformed"));
    }
}
