//! Dispatches the requests of the JetStream API by their subjects, and makes the checks that all of them share.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::site::COPY_PREFIX;
use serde::Deserialize;
use serde_json::Value;

use super::keys::strip_keys_if_requested;
use super::strict::check_body;
use crate::config::read_json;
use crate::keeper::copies::quarantine::Action;
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::{Answer, Keeper, Operation, Progress, StepError, done};

/// API level of nats-server 2.15. Each feature up to this level is either supported or refused explicitly.
const KNOWN_API_LEVEL: i64 = 5;

/// Options of the requests that only read.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::keeper) struct Query {
    pub(in crate::keeper) offset: usize,
    pub(in crate::keeper) subject: String,
    pub(in crate::keeper) subjects_filter: String,
    pub(in crate::keeper) deleted_details: bool,
    /// Requests the positions at which the stream resumed after a restart or an import.
    pub(in crate::keeper) glocal_resumed: bool,
    /// Requests the reason why the stream refuses publishes, if it does.
    pub(in crate::keeper) glocal_refusal: bool,
    /// Requests the last sequence that was migrated from another server.
    pub(in crate::keeper) glocal_foreign_seq: bool,
}

/// Error text for `nats stream backup` and `restore`.
const NO_SNAPSHOTS: &str = "snapshots are not supported; a client uses 'glocal export' and 'import', and an operator \
    'glocal stream export' and 'stream import'";

impl Keeper {
    /// Serves an API request. `request` is the subject after `$JS.API.`.
    pub(in crate::keeper) fn request(&mut self, request: &str, operation: &Operation) -> Result<Progress, StepError> {
        if let Some(origin) = operation.subject.strip_prefix(COPY_PREFIX) {
            return self.copies().serve_replication(origin, operation);
        }
        if !operation.permissions.is_own() {
            return Err(ApiError::not_permitted().into());
        }
        // The responses to pulls and direct gets are messages and statuses, not JSON.
        if let Some((stream, name)) = request.strip_prefix("CONSUMER.MSG.NEXT.").and_then(|rest| rest.split_once('.')) {
            self.consumers().pull_by_name(stream, name, operation)?;
            return Ok(Progress::Done(()));
        }
        check_api_level(operation)?;
        if operation.is_change_set() {
            let content = done!(self.serve_changes(operation)?);
            let answer = |to| Answer { awaits_interest: true, ..Answer::plain(to, content.to_string()) };
            self.output.answers.extend(operation.reply.clone().map(answer));
            return Ok(Progress::Done(()));
        }
        done!(self.expire_before_request(request)?);
        if let Some(request) = request.strip_prefix("DIRECT.GET.") {
            return self.get_directly(request, operation);
        }
        if let Some(name) = request.strip_prefix("STREAM.PURGE.")
            && self.copies().forward_purge(name, operation)?
        {
            return Ok(Progress::Done(()));
        }

        // The fifth token keeps its dots, because it can be the filter of a new consumer.
        let tokens: Vec<&str> = request.splitn(5, '.').collect();
        let mut content = done!(self.execute_api_request(&tokens, operation)?);
        self.note_api_request(&tokens);
        strip_keys_if_requested(&mut content, operation);
        self.respond_to_api_request(request, &tokens, content, operation)
    }

    /// Queues the response to an API request, and charges the tenant for its size.
    fn respond_to_api_request(
        &mut self,
        request: &str,
        tokens: &[&str],
        content: Value,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let Some(to) = operation.reply.clone() else {
            // The response was built even though it is not sent, so the tenant is charged for it.
            self.cache.cost += content.to_string().len() as u64;
            return Ok(Progress::Done(()));
        };
        let is_push_creation = matches!(*tokens, ["CONSUMER", "CREATE" | "DURABLE", ..])
            && content.pointer("/config/deliver_subject").is_some();
        // Order the response among the consumer's deliveries. A nats-py watcher assumes that a bucket is empty if it
        // reads "nothing pending" before the first message.
        let is_delivery = match *tokens {
            ["CONSUMER", "INFO", stream, name] => {
                self.catalog.consumer_id(stream, name).is_ok_and(|id| self.consumers().is_listening(id, &to))
            }
            _ => false,
        };
        let answer = Answer::typed(to, request, content);
        self.cache.cost += answer.payload.len() as u64;
        if answer.payload.len() > self.quota.payload_bytes as usize {
            return Err(ApiError::message_too_large().into());
        }
        // A client may publish on any broker as soon as it has the response.
        let changes_subjects =
            matches!(*tokens, ["STREAM", "CREATE" | "UPDATE" | "DELETE", _] | ["MIGRATE", "OPEN", _]);
        // The client's broker must learn a new deliver subject before the client subscribes and checks the binding.
        let awaits_interest = changes_subjects || is_push_creation;
        self.output.answers.push(Answer { awaits_interest, is_delivery, ..answer });
        Ok(Progress::Done(()))
    }

    /// Executes a request, and returns the body of its response.
    fn execute_api_request(&mut self, tokens: &[&str], operation: &Operation) -> Result<Progress<Value>, StepError> {
        check_body(tokens, &operation.payload)?;
        let query = || read_json::<Query>(&operation.payload);
        match *tokens {
            ["INFO"] => Ok(Progress::Done(self.account_info())),
            ["USAGE"] => Ok(Progress::Done(self.usage())),
            ["METRICS"] => self.metrics(query()?.offset),
            ["STREAM", "CREATE", name] => self.create_stream(name, operation),
            ["STREAM", "UPDATE", name] => self.update_stream(name, operation),
            ["STREAM", "INFO", name] => self.describe_stream(name, &query()?, operation),
            ["STREAM", kind @ ("NAMES" | "LIST")] => {
                self.list_streams(kind == "NAMES", &query()?, &*operation.permissions).map(Progress::Done)
            }
            ["STREAM", "DELETE", name] => self.delete_stream(name, operation),
            ["STREAM", "PURGE", name] => self.purge(name, operation),
            ["STREAM", "REDRIVE", name] => self.consumers().redrive_letters(name, operation),
            ["STREAM", "QUARANTINE", "LIST", name] => self.copies().serve_quarantine(Action::List, name, operation),
            ["STREAM", "QUARANTINE", "RELEASE", name] => {
                self.copies().serve_quarantine(Action::Release, name, operation)
            }
            ["STREAM", "QUARANTINE", "DISCARD", name] => {
                self.copies().serve_quarantine(Action::Discard, name, operation)
            }
            ["STREAM", "SCHEDULES", name] => self.list_schedules(name, operation),
            ["STREAM", "MSG", "GET", name] => self.get_message(name, operation),
            ["STREAM", "MSG", "DELETE", name] => self.delete_message(name, operation).map(Progress::Done),
            ["STREAM", "SNAPSHOT", _] => Err(ApiError::new(ErrorKind::BadRequest, NO_SNAPSHOTS).into()),
            ["STREAM", "RESTORE", _] => Err(ApiError::new(ErrorKind::BadRequest, NO_SNAPSHOTS).into()),
            ["MIGRATE", action, name] => self.migrate(action, name, operation),
            ["CONSUMER", "CREATE", stream, ref rest @ ..]
            | ["CONSUMER", "DURABLE", "CREATE", stream, ref rest @ ..] => self.create_consumer(stream, rest, operation),
            ["CONSUMER", kind @ ("NAMES" | "LIST"), stream] => {
                self.list_consumers(stream, kind == "NAMES", query()?.offset)
            }
            ["CONSUMER", action, stream, name] => {
                self.consumer_request(action, self.find_consumer(stream, name, &*operation.permissions)?, operation)
            }
            _ => Err(ApiError::bad_request().into()),
        }
    }
}

/// Refuses a request that needs features of a later nats-server.
pub(in crate::keeper) fn check_api_level(operation: &Operation) -> Result<(), ApiError> {
    let Some(text) = raw_value(&operation.headers, "Nats-Required-Api-Level") else { return Ok(()) };
    let level = std::str::from_utf8(text).ok().and_then(|text| text.trim().parse::<i64>().ok());
    if level.is_some_and(|level| level <= KNOWN_API_LEVEL) { Ok(()) } else { Err(ApiError::api_level()) }
}
