//! Sends the JetStream requests of commands to the tenant's *home*, the broker that stores its streams, or to a *site*,
//! an additional store. The module also adds hints to the errors of these requests.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use glocal_client::{Client, ErrorKind, PublishError, RequestError, StreamError, StreamInfo, Streams, SubscribeError};
use glocal_core::deny::Deny;
use glocal_core::name::SiteName;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::Value;

use self::outage::Outage;
use super::local::{site_of_broker, sites_serving_mqtt};
use crate::shared::connection::connect::ConnectArgs;
use crate::shared::messages::outages;
use crate::shared::terminal::failure::{may_have_arrived, outcome_unknown, rehint, with_hint};
use crate::shared::terminal::output::{self, escape};
use crate::shared::terminal::runtime::block_on;
use crate::shared::terminal::units::seconds;

mod outage;

/// Hint for a request to which no home responds.
pub(crate) const NO_HOME: &str = "the tenant's table in the plan needs home = \"<region>/<broker>\"; that broker must be up, and \
                                  the edges to it must allow the tenant";

/// Hint for a request to which no site responds.
pub(crate) const NO_SITE: &str = "the broker of the site must be up, and the edges to it must allow the tenant; 'glocal fabric tenants' lists the sites";

/// Timeout for a request whose response only improves a warning.
const OPTIONAL_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Wait for a response after which a terminal shows a spinner.
const SPINNER_DELAY: Duration = Duration::from_secs(3);

/// Interval at which the spinner is redrawn.
const SPINNER_INTERVAL: Duration = Duration::from_millis(250);

/// Longest time without progress for a command without `--timeout`.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of one command, and the flags of all commands that talk to the home.
#[derive(Debug, clap::Args)]
pub(crate) struct Remote<A: clap::Args> {
    /// Site whose streams and buckets to use, or 'home'.
    #[arg(long, env = "GLOCAL_SITE", value_name = "SITE", value_parser = site, display_order = 899)]
    site: Option<String>,
    /// Prints JSON: one object per line.
    #[arg(long, display_order = 900)]
    json: bool,
    /// Maximum time to wait for each response, such as 1m; a number alone means seconds. By default, 15 s without
    /// progress.
    #[arg(short, long, value_name = "DURATION", value_parser = seconds, display_order = 901)]
    timeout: Option<Duration>,
    #[command(flatten)]
    args: Box<A>,
    #[command(flatten)]
    connect: ConnectArgs,
    /// True if the command survives a restart of its broker, and waits for the home.
    #[arg(skip)]
    reconnects: bool,
}

impl<A: clap::Args> Remote<A> {
    /// Lets the command wait out an outage of its broker or the home, if `is_wanted` returns true for its arguments.
    /// The command's requests must be idempotent.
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
            let outage = if self.reconnects { Some(Outage::default()) } else { None };
            let timeout = self.timeout.unwrap_or(STALL_TIMEOUT);
            let mut streams = client.streams(timeout);
            if self.timeout.is_none() {
                streams = streams.patient();
            }
            if let Some(site) = self.site {
                streams = streams.at_site(&site)?;
            }
            let home = Home { streams, client, json: self.json, timeout, outage, may_be_wrong_store: Cell::new(false) };
            let result = match command(&home, *self.args).await {
                Err(error) => Err(home.with_site_in_hint(error).await),
                done => done,
            };
            home.client.close().await;
            result
        })
    }
}

/// A command's connection to one store: the home, or the site that `--site` selects. In its methods, `about` names the
/// object of a request for error messages.
pub(crate) struct Home {
    pub(crate) client: Client,
    pub(crate) streams: Streams,
    pub(crate) json: bool,
    /// Timeout for each response.
    pub(crate) timeout: Duration,
    /// State of the current outage. `None` if the command fails instead of waiting out an outage.
    outage: Option<Outage>,
    /// True if the store was unreachable or lacked the stream, so the user may have meant another store.
    may_be_wrong_store: Cell<bool>,
}

impl Home {
    /// Returns the connection of a command that uses only the home, and fails in an outage.
    pub(crate) fn new(client: Client, timeout: Duration, json: bool) -> Self {
        Self {
            streams: client.streams(timeout),
            client,
            json,
            timeout,
            outage: None,
            may_be_wrong_store: Cell::new(false),
        }
    }

    /// Returns the site that the command uses. Returns `None` for the home.
    pub(crate) fn site(&self) -> Option<&str> {
        self.streams.site_name().filter(|site| *site != SiteName::HOME)
    }

    /// Returns "the home", or "the site NAME".
    pub(crate) fn store(&self) -> String {
        self.site().map_or_else(|| "the home".to_owned(), |site| format!("the site {site}"))
    }

    /// Returns the name of an object, followed by its site if the command uses one.
    pub(crate) fn with_site_name(&self, object: &str) -> String {
        self.site().map_or_else(|| object.to_owned(), |site| format!("{object} at site {site}"))
    }

    /// Returns the flag that leads another command to the same store, with a space before it.
    pub(crate) fn site_flag(&self) -> String {
        self.site().map(|site| format!(" --site {site}")).unwrap_or_default()
    }

    /// Records whether the command's error could be avoided by selecting another store with `--site`.
    pub(crate) fn set_may_be_wrong_store(&self, is_in_vain: bool) {
        self.may_be_wrong_store.set(is_in_vain);
    }

    /// Adds `--site` to the hint of an error. If the command uses a site, the commands in the hint need the flag too.
    /// If the user has selected no store and the connected broker is a site, the hint suggests that site.
    async fn with_site_in_hint(&self, error: anyhow::Error) -> anyhow::Error {
        if let Some(site) = self.site() {
            let names_command = |hint: &str| {
                ["glocal stream ", "glocal kv ", "glocal object "].iter().any(|command| hint.contains(command))
            };
            // `glocal stream check` selects a store by the broker's directory, and has no `--site`.
            let needs_site = |hint: &str| names_command(hint) && !hint.contains("glocal stream check");
            return rehint(error, |hint| {
                hint.map(|hint| if needs_site(&hint) { format!("{hint} (with --site {site})") } else { hint })
            });
        }
        if self.streams.site_name().is_some() || !self.may_be_wrong_store.get() {
            return error;
        }
        let Some(site) = site_of_broker(&self.client).await else { return error };
        let suggestion = format!("this broker is the site {site}, and --site {site} uses its own streams and buckets");
        rehint(error, |hint| match hint {
            Some(hint) => Some(format!("{suggestion}; for the home: {hint}")),
            None => Some(suggestion),
        })
    }

    /// Awaits the transfer of single messages, and shows a spinner if it takes long. A progress bar is not possible,
    /// because relays forward only whole messages.
    pub(crate) async fn with_spinner<T>(&self, transfer: impl Future<Output = T>) -> T {
        let mut transfer = Box::pin(transfer);
        if let Ok(result) = tokio::time::timeout(SPINNER_DELAY, &mut transfer).await {
            return result;
        }
        let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        spinner.set_message(format!("waiting for {}", self.store()));
        spinner.enable_steady_tick(SPINNER_INTERVAL);
        transfer.await
    }

    /// Sends a request of the JetStream API.
    pub(crate) async fn ask(&self, about: &str, request: &str, body: Value) -> anyhow::Result<Value> {
        self.with_retry(about, || self.streams.api(request, body.clone())).await
    }

    /// Converts an error of the kind `missing` to `None`, and adds a hint to any other error.
    pub(crate) fn none_if_missing<T>(
        &self,
        about: &str,
        answer: Result<T, StreamError>,
        missing: ErrorKind,
    ) -> anyhow::Result<Option<T>> {
        match answer {
            Err(error) if error.kind() == Some(missing) => Ok(None),
            answer => answer.map(Some).map_err(|error| self.advised(about, error)),
        }
    }

    /// Returns all items of a paged list.
    pub(crate) async fn list(&self, about: &str, request: &str, key: &str) -> anyhow::Result<Vec<Value>> {
        self.with_retry(about, || self.streams.list(request, key)).await
    }

    /// Sends a request. A reconnecting command retries it until an outage is over.
    pub(crate) async fn with_retry<T, F>(&self, about: &str, request: impl Fn() -> F) -> anyhow::Result<T>
    where
        F: Future<Output = Result<T, StreamError>>,
    {
        loop {
            match request().await {
                Ok(response) => {
                    self.note_response();
                    return Ok(response);
                }
                Err(error) => self.wait_for_retry(about, error).await?,
            }
        }
    }

    /// Pauses before a retry if the error is an outage and the command waits out outages. Otherwise returns the error
    /// with a hint.
    pub(crate) async fn wait_for_retry(&self, about: &str, error: StreamError) -> anyhow::Result<()> {
        if self.waits_out(&error).await { Ok(()) } else { Err(self.advised(about, error)) }
    }

    /// Pauses before a retry and returns true if the error is an outage and the command waits out outages.
    pub(crate) async fn waits_out(&self, error: &StreamError) -> bool {
        let Some(outage) = &self.outage else { return false };
        outage.outlasts(self, error).await
    }

    /// Reports an outage to the user while the client library retries by itself.
    pub(crate) fn note_outage(&self) {
        if let Some(outage) = &self.outage {
            outage.note(self);
        }
    }

    /// Records that the store has responded, which ends any outage.
    pub(crate) fn note_response(&self) {
        if let Some(outage) = &self.outage {
            outage.end(self);
        }
    }

    /// Returns a stream's information, or `None` on any error or timeout. Use this only for warnings, because the
    /// client may lack the permission for the request.
    pub(crate) async fn optional_stream_info(&self, stream: &str) -> Option<StreamInfo> {
        let info = tokio::time::timeout(OPTIONAL_ANSWER_TIMEOUT, self.streams.stream_info(stream)).await;
        info.ok()?.ok()
    }

    /// Returns a site that serves MQTT and has no stream for one of `subjects`. Returns `None` if there is no such
    /// site, or if the search times out.
    pub(crate) async fn site_without_stream(&self, subjects: &[String]) -> Option<String> {
        let search = async {
            for site in sites_serving_mqtt(&self.client).await {
                let streams = self.streams.at_site(&site).ok()?;
                for subject in subjects {
                    if matches!(streams.stream_of(subject).await, Ok(None)) {
                        return Some(site);
                    }
                }
            }
            None
        };
        tokio::time::timeout(OPTIONAL_ANSWER_TIMEOUT, search).await.ok()?
    }

    /// Returns a connection to the site at the connected broker. Returns `None` if the user has selected a store, or if
    /// the broker is not a site.
    pub(crate) async fn at_own_site(&self) -> Option<Self> {
        if self.streams.site_name().is_some() {
            return None;
        }
        self.at_site(&site_of_broker(&self.client).await?)
    }

    /// Returns a connection to `site` over the same client. Returns `None` if `site` is not a valid name.
    pub(crate) fn at_site(&self, site: &str) -> Option<Self> {
        let streams = self.streams.at_site(site).ok()?;
        Some(Self { streams, ..Self::new(self.client.clone(), self.timeout, self.json) })
    }

    /// Returns the name of the stream that stores a subject.
    pub(crate) async fn stream_of(&self, subject: &str) -> anyhow::Result<Option<String>> {
        self.with_retry(subject, || self.streams.stream_of(subject)).await
    }

    /// Prints the store's response if `--json` is given, and `line` otherwise.
    pub(crate) fn print_result(&self, answer: &Value, line: &str) -> anyhow::Result<ExitCode> {
        output::print(self.json, answer, |out| out.line(&escape(line.as_bytes())))
    }

    /// Adds the object of the request and a hint to an error.
    pub(crate) fn advised(&self, about: &str, error: StreamError) -> anyhow::Error {
        self.set_may_be_wrong_store(error.is_outage() || error.kind() == Some(ErrorKind::StreamNotFound));
        if matches!(error, StreamError::Request(RequestError::NoResponders(_))) {
            if let Some(outage) = outages::unanswered(&self.client, &self.no_response_text()) {
                return outage;
            }
            if self.site().is_some() {
                return with_hint(anyhow!(self.no_response_text()), NO_SITE);
            }
        }
        if matches!(error, StreamError::Request(RequestError::NoResponders(_)))
            || error.kind() == Some(ErrorKind::NotEnabled)
        {
            let error = anyhow!("no broker serves the streams of tenant '{}'", self.client.whoami().tenant);
            return with_hint(error, NO_HOME);
        }
        if matches!(&error, StreamError::Request(error) if may_have_arrived(error)) {
            let hint = format!("check that {} is up, or set a longer --timeout", self.store());
            return outcome_unknown(about, error, &hint);
        }
        let named = match error.kind() {
            // The refusal names the sites itself.
            Some(ErrorKind::UnknownSite | ErrorKind::WrongSite) => anyhow!("{about}: {error}"),
            _ => anyhow!("{}: {error}", self.with_site_name(about)),
        };
        match self.advice(&error) {
            Some(hint) => with_hint(named, hint),
            None => named,
        }
    }

    /// Returns the hint for an error, with the name of this command's store, if there is a hint.
    pub(crate) fn advice(&self, error: &StreamError) -> Option<String> {
        advice(error).map(|hint| hint.replace("the home", &self.store()))
    }

    /// Returns the error text for a store that does not respond.
    pub(crate) fn no_response_text(&self) -> String {
        let store = if self.site().is_some() { self.store() } else { "the home of the streams".to_owned() };
        format!("{store} does not answer")
    }
}

/// Returns the hint for an error from a store of the client's own tenant, if there is a hint.
pub(crate) fn advice(error: &StreamError) -> Option<&'static str> {
    match error {
        StreamError::Request(RequestError::Denied(denied)) if denied.code == Deny::Congested.code() => {
            Some("try again later; 'glocal status' shows the operator which edge or subscriber is slow")
        }
        StreamError::Request(RequestError::Denied(_)) | StreamError::Status { code: 403, .. } => {
            advice_for(ErrorKind::NotPermitted)
        }
        StreamError::Request(
            RequestError::Subscribe(SubscribeError::Closed) | RequestError::Publish(PublishError::Closed),
        ) => Some(
            "the connection to the broker was lost, and this request was not sent; run the command again from here",
        ),
        StreamError::Malformed => Some("another service responds on this subject; give the stream subjects of its own"),
        _ => advice_for(error.kind()?),
    }
}

const fn advice_for(kind: ErrorKind) -> Option<&'static str> {
    use ErrorKind as K;
    Some(match kind {
        K::StreamNotFound => "'glocal stream list' shows the streams, and 'glocal stream create' makes one",
        K::ConsumerNotFound => {
            "'glocal stream info' shows the consumers, and 'glocal stream create --consumer' makes one"
        }
        K::NoMessage | K::SequenceNotFound | K::BadReset => {
            "'glocal stream info' shows the first and the last sequence"
        }
        K::ResourceLimits | K::TooManyConsumers | K::TooManyStreams => {
            "'glocal stream usage' shows the quotas; delete what you do not need, or ask the operator to raise them"
        }
        K::NotPermitted => "the tenant's rules must allow this to your client; 'glocal whoami' shows its identity",
        K::Damaged => "the operator finds the cause with 'glocal stream check'",
        K::Unavailable => "try again later; the log and /readyz of the home tell the operator the cause",
        K::NoStorage => {
            "--max-bytes does not fit the quota, or the disk of the home is full; see 'glocal stream usage'"
        }
        K::MessageTooLarge => "raise the stream's max_msg_size, or send a smaller message",
        K::BackoffTooLong => "--deliveries must be at least the number of durations in --lease",
        K::AboveRate => "try again later, or ask the operator to raise the tenant's rates",
        K::NoSchedules => {
            "the stream needs allow_msg_schedules, which 'glocal stream create' gives new streams, and no 'schedules = false' in \
             the tenant's file"
        }
        K::SchedulePattern => "--every needs at least 1s",
        K::SubjectsOverlap => "'glocal stream list' shows the subjects in use; choose other ones with --subject",
        K::StreamFull => {
            "the stream is full; process its messages, or raise its limit with 'glocal stream create --update'"
        }
        K::QueueNotUnique | K::QueueFilterNotUnique => {
            "workers share one consumer; several consumers of a work queue each need their own --filter, and a source that \
             collects the queue is one of them; 'glocal stream info' shows them"
        }
        K::UnknownSite => "check --site and GLOCAL_SITE; the operator lists the sites with 'glocal fabric tenants'",
        K::WrongSite => {
            "nothing is stored: a site stores only messages that are published at its own broker and match one of its \
             streams; all others go to the home"
        }
        K::MirrorFixed => "a mirror's origin cannot be changed; delete it and create it again",
        K::MirrorWithSubjects | K::MirrorWithSources => {
            "a mirror cannot have subjects or sources; use --source to combine an origin with other inputs"
        }
        K::StaleDelivery => "set a longer lease with 'glocal stream create --update --lease'",
        _ => return None,
    })
}

/// Returns true if the store has encountered a damaged row.
pub(crate) fn is_damage(error: &StreamError) -> bool {
    error.kind() == Some(ErrorKind::Damaged)
}

/// Returns the part of a response at a JSON pointer, or null.
pub(crate) fn at<'v>(value: &'v Value, pointer: &str) -> &'v Value {
    value.pointer(pointer).unwrap_or(&Value::Null)
}

/// Returns the number at a JSON pointer. A missing or negative number, which means no limit, gives 0.
pub(crate) fn number(value: &Value, pointer: &str) -> u64 {
    at(value, pointer).as_u64().unwrap_or(0)
}

/// Parses the name of a site, or `home`.
pub(crate) fn site(text: &str) -> Result<String, String> {
    SiteName::parse_store(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// Refuses a store whose release is too old. Such a store can run behind a relay, and would ignore the settings that it
/// does not know. The check passes if the client may not read the store's usage.
pub(crate) async fn refuse_old_store(home: &Home) -> anyhow::Result<()> {
    match home.streams.api("USAGE", Value::Null).await {
        Ok(usage) if usage.get("quarantined_bytes").is_none() => {
            let error = anyhow!("{} runs a release before 0.11.0", home.store());
            Err(with_hint(error, "nothing was changed; ask the operator to upgrade its broker to 0.11.0 first"))
        }
        Err(error) if error.is_outage() => Err(home.advised("usage", error)),
        _ => Ok(()),
    }
}
