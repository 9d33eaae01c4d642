//! Requests to the tenant's home, and advice about their errors.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use glocal_client::{Client, RequestError, StreamError, Streams};
use serde_json::{Value, json};

use super::outage::Outage;
use crate::cli::connect::{ConnectArgs, block_on};
use crate::cli::cuts;
use crate::cli::failure::{may_have_arrived, outcome_unknown, with_hint};
use crate::cli::output::{self, escape};
use crate::cli::units::seconds;

/// Error numbers of the JetStream API for things that do not exist.
pub(super) const NO_CONSUMER: u64 = 10014;
pub(super) const NO_MESSAGE: u64 = 10037;
pub(super) const NO_STREAM: u64 = 10059;
/// Error numbers for a message that exceeds a limit of its stream.
pub(crate) const STREAM_FULL: u64 = 10077;
pub(crate) const TOO_LARGE: u64 = 10054;

/// Hint for a request that no home answers.
pub(super) const NO_HOME: &str = "the tenant's table in the plan needs home = \"<region>/<broker>\"; that broker must be up, and \
                                  the edges to it must allow the tenant";

/// Arguments of one command, and the flags of all commands that talk to the home.
#[derive(Debug, clap::Args)]
pub(crate) struct Remote<A: clap::Args> {
    /// Prints JSON: one object per line.
    #[arg(long, display_order = 900)]
    json: bool,
    /// Maximum time for each answer, such as 1m; a number alone means seconds.
    #[arg(short, long, value_name = "DURATION", default_value = "15", value_parser = seconds, display_order = 901)]
    timeout: Duration,
    #[command(flatten)]
    args: Box<A>,
    #[command(flatten)]
    connect: ConnectArgs,
    /// True if the command survives a restart of its broker, and waits for the home.
    #[arg(skip)]
    reconnects: bool,
}

impl<A: clap::Args> Remote<A> {
    /// Lets the command survive an outage of its broker or the home, if its arguments ask for that. Its requests must be safe
    /// to repeat.
    pub(crate) fn reconnecting(self, is_wanted: impl FnOnce(&A) -> bool) -> Self {
        Self { reconnects: is_wanted(&self.args), ..self }
    }

    /// Connects, runs the command and closes the connection.
    pub(crate) fn run(
        self,
        command: impl AsyncFnOnce(&Home, A) -> anyhow::Result<ExitCode>,
    ) -> anyhow::Result<ExitCode> {
        block_on(async move {
            let client = self.connect.connect(self.reconnects).await?;
            let outage = self.reconnects.then(Outage::default);
            let home = Home { streams: client.streams(self.timeout), client, json: self.json, outage };
            let result = command(&home, *self.args).await;
            home.client.close().await;
            result
        })
    }
}

/// Connection of a command. In its methods, `about` names the object of a request for error messages.
pub(crate) struct Home {
    pub(crate) client: Client,
    pub(crate) streams: Streams,
    pub(crate) json: bool,
    /// `None` if the command fails in an outage.
    outage: Option<Outage>,
}

impl Home {
    /// Sends a request of the JetStream API.
    pub(super) async fn ask(&self, about: &str, request: &str, body: Value) -> anyhow::Result<Value> {
        self.repeat(about, || self.streams.api(request, body.clone())).await
    }

    /// Sends a request. Returns `None` for the error with the number `missing`.
    pub(super) async fn find(
        &self,
        about: &str,
        request: &str,
        body: Value,
        missing: u64,
    ) -> anyhow::Result<Option<Value>> {
        match self.streams.api(request, body).await {
            Err(StreamError::Refused { err_code, .. }) if err_code == missing => Ok(None),
            answer => answer.map(Some).map_err(|error| self.advised(about, error)),
        }
    }

    /// Returns all items of a paged list.
    pub(super) async fn list(&self, about: &str, request: &str, key: &str) -> anyhow::Result<Vec<Value>> {
        self.repeat(about, || self.streams.list(request, key)).await
    }

    /// Sends a request, and again after each error that the command outlasts.
    async fn repeat<T, F>(&self, about: &str, request: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = Result<T, StreamError>>,
    {
        loop {
            match request().await {
                Ok(answer) => {
                    self.note_answer();
                    return Ok(answer);
                }
                Err(error) => self.outlast(about, error).await?,
            }
        }
    }

    /// Pauses if an error may pass and the command waits for that. Otherwise returns the error.
    pub(super) async fn outlast(&self, about: &str, error: StreamError) -> anyhow::Result<()> {
        match &self.outage {
            Some(outage) if outage.outlasts(&self.client, &error).await => Ok(()),
            _ => Err(self.advised(about, error)),
        }
    }

    /// Tells the user of an outage that the library waits for.
    pub(crate) fn note_outage(&self) {
        if let Some(outage) = &self.outage {
            outage.note(&self.client);
        }
    }

    /// Records that the home has answered.
    pub(crate) fn note_answer(&self) {
        if let Some(outage) = &self.outage {
            outage.end();
        }
    }

    /// Returns the name of the stream that stores a subject.
    pub(super) async fn stream_of(&self, subject: &str) -> anyhow::Result<Option<String>> {
        let names = self.ask(subject, "STREAM.NAMES", json!({ "subject": subject })).await?;
        Ok(at(&names, "/streams/0").as_str().map(str::to_owned))
    }

    /// Prints the home's answer as JSON, or one line about it.
    pub(crate) fn say(&self, answer: &Value, line: &str) -> anyhow::Result<ExitCode> {
        output::print(self.json, answer, |out| out.line(&escape(line.as_bytes())))
    }

    /// Adds the object of the request and the next step to an error.
    pub(crate) fn advised(&self, about: &str, error: StreamError) -> anyhow::Error {
        if matches!(error, StreamError::Request(RequestError::NoResponders(_)))
            && let Some(cut) = cuts::unanswered(&self.client, "the home of the streams does not answer")
        {
            return cut;
        }
        if matches!(
            error,
            StreamError::Request(RequestError::NoResponders(_)) | StreamError::Refused { err_code: 10039, .. }
        ) {
            let error = anyhow!("no broker serves the streams of tenant '{}'", self.client.whoami().tenant);
            return with_hint(error, NO_HOME);
        }
        if matches!(&error, StreamError::Request(error) if may_have_arrived(error)) {
            return outcome_unknown(about, error, "check that the home is up, or set a longer --timeout");
        }
        let named = anyhow!("{about}: {error}");
        match advice(&error) {
            Some(hint) => with_hint(named, hint),
            None => named,
        }
    }
}

/// Returns the next step after an error, where there is one.
pub(crate) fn advice(error: &StreamError) -> Option<&'static str> {
    const RULES: &str = "the tenant's rules must allow this to your agent; 'glocal whoami' shows its identity";
    Some(match error {
        StreamError::Refused { err_code, description } => match *err_code {
            NO_STREAM => "'glocal stream list' shows the streams, and 'glocal stream create' makes one",
            NO_CONSUMER => "'glocal stream info' shows the consumers, and 'glocal stream create --consumer' makes one",
            NO_MESSAGE | 10043 | 10204 => "'glocal stream info' shows the first and the last sequence",
            10002 | 10026 | 10027 => {
                "'glocal stream usage' shows the quotas; make room, or ask the operator to raise them"
            }
            10003 if description.contains("permission") => RULES,
            10008 if description.contains("damaged") => "the operator finds the cause with 'glocal stream check'",
            10008 => "try again later; the log and /readyz of the home tell the operator the cause",
            10047 => "--max-bytes is above the quota, or the disk of the home is full; see 'glocal stream usage'",
            10052 if description.contains("window") => "set --duplicate-window, from 100ms to --max-age and at most 1h",
            TOO_LARGE => "raise the stream's max_msg_size, or send a smaller message",
            10116 => "--deliveries must be at least the number of times in --lease",
            10167 => "try again later, or ask the operator to raise the tenant's rates",
            10188 => "the stream needs the setting allow_msg_schedules, which 'glocal stream create' gives new streams",
            10189 => "--every needs at least 1s",
            10065 => "'glocal stream list' shows the subjects in use; choose other ones with --subject",
            STREAM_FULL => {
                "the stream is full; process its messages, or raise its limit with 'glocal stream create --update'"
            }
            10099 | 10100 => {
                "workers share one consumer; several consumers of a work queue each need their own --filter"
            }
            _ => return None,
        },
        StreamError::Request(RequestError::Denied(_)) | StreamError::Status { code: 403, .. } => RULES,
        StreamError::Stale => "set a longer lease with 'glocal stream create --update --lease'",
        StreamError::Malformed => "another service answers on this subject; give the stream subjects of its own",
        _ => return None,
    })
}

/// Returns true if the home has met a damaged row.
pub(super) fn is_damage(error: &StreamError) -> bool {
    matches!(error, StreamError::Refused { description, .. } if description.contains("damaged"))
}

/// Returns the part of an answer at a JSON pointer, or null.
pub(super) fn at<'v>(value: &'v Value, pointer: &str) -> &'v Value {
    value.pointer(pointer).unwrap_or(&Value::Null)
}

/// Returns the number at a JSON pointer. A missing or negative number, which means no limit, gives 0.
pub(super) fn number(value: &Value, pointer: &str) -> u64 {
    at(value, pointer).as_u64().unwrap_or(0)
}

/// Parses the name of a stream or consumer. It becomes one token of a request's subject.
pub(super) fn name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains(|c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c)) {
        return Err("a name is needed, not a subject: one word without '.', '*', '>' and slashes".to_owned());
    }
    Ok(text.to_owned())
}
