//! Streams and buckets that exist at every site: their flags, their mark, and the state of each site.

use std::time::Duration;

use anyhow::anyhow;
use glocal_client::StreamInfo;
use glocal_core::jetstream::AT_SITES_KEY;
use glocal_tenant::site_mark::is_marked;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::home::Home;
use super::site_data::SiteData;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{Out, complain, escape, print_further_table};
use crate::shared::terminal::units::seconds;

/// Longest wait for the sites without `--wait`.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for a site to respond again after the home has resent a definition.
const RESEND_RESPONSE_TIME: Duration = Duration::from_secs(1);
/// State of a site that has the latest settings.
const CURRENT: &str = "current";

/// Flags of `stream create`, `kv create` and `object create`.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(id = "sites")]
pub(crate) struct Args {
    /// Creates it at every present and future site. For a stream, each site stores its own messages, and the home
    /// collects them. For a bucket, each site has a mirror. With --site and --update, the home takes over the
    /// management of that site's existing stream or bucket.
    #[arg(long)]
    at_sites: bool,
    /// With --update: stops creating it at new sites. Existing sites keep what they have.
    #[arg(long, requires = "update", conflicts_with = "at_sites")]
    no_at_sites: bool,
    /// Waits until every site has the settings, and fails after this time; 1m without a value.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "1m", value_parser = seconds, conflicts_with = "no_at_sites")]
    wait: Option<Duration>,
}

/// State of a stream's settings at one site.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SiteState {
    #[serde(default)]
    stream: String,
    site: String,
    state: String,
    cause: Option<String>,
}

impl Args {
    pub(crate) const fn mark(self) -> Option<bool> {
        if self.at_sites || self.no_at_sites { Some(self.at_sites) } else { None }
    }

    /// Waits for the sites of a marked stream, and warns about those that lack its settings.
    pub(crate) async fn wait_and_report(self, home: &Home, stream: &str, may_update: bool) -> anyhow::Result<()> {
        let info = home.optional_stream_info(stream).await;
        let is_at_sites = home.site().is_none() && info.is_some_and(|info| is_marked(&info.config));
        if !is_at_sites {
            anyhow::ensure!(self.wait.is_none(), "--wait has no effect, because {stream} is not at every site");
            return Ok(());
        }
        let lacking = await_sites(home, &[stream.to_owned()], self.wait, may_update).await?;
        report_lacking(&lacking, self.wait.is_some())
    }
}

/// Sets or removes the mark of an existing bucket's stream.
pub(crate) async fn mark_stream(home: &Home, stream: &str, is_marked: bool) -> anyhow::Result<()> {
    patch(home, stream, json!({ "metadata": { AT_SITES_KEY: is_marked.then_some("true") } })).await
}

async fn patch(home: &Home, stream: &str, changes: Value) -> anyhow::Result<()> {
    let request = format!("STREAM.UPDATE.{stream}");
    home.with_retry(stream, || home.streams.merge(&request, changes.clone())).await.map(drop)
}

fn states(info: &StreamInfo) -> Vec<SiteState> {
    let states = info.json().get("sites").and_then(|sites| Vec::<SiteState>::deserialize(sites).ok());
    states.into_iter().flatten().map(|state| SiteState { stream: info.config.name.clone(), ..state }).collect()
}

/// Waits until the sites have responded, and returns those that lack the settings of `streams`.
///
/// If `insists` is true, an empty update first makes the home's settings the latest ones. This client then also becomes
/// their author if a site has refused them, or if the previous author has lost its permissions.
pub(crate) async fn await_sites(
    home: &Home,
    streams: &[String],
    wait: Option<Duration>,
    insists: bool,
) -> anyhow::Result<Vec<SiteState>> {
    let ends_at = Instant::now() + wait.unwrap_or(TIMEOUT);
    let mut lacking = Vec::new();
    for stream in streams {
        // This update changes no setting. A client without permission to send it only waits.
        let has_insisted = insists && patch(home, stream, json!({})).await.is_ok();
        let began = Instant::now();
        let mut has_printed_note = false;
        loop {
            let info = home.with_retry(stream, || home.streams.stream_info(stream)).await?;
            let mut pending = states(&info);
            pending.retain(|site| site.state != CURRENT);

            let has_refusal = pending.iter().any(|site| ["conflict", "refused"].contains(&site.state.as_str()));
            // A site without a cause has not responded yet. With `--wait`, sites with a cause are awaited too.
            let may_respond = pending.iter().any(|site| site.cause.is_none() || wait.is_some());
            // A refusal may predate the update above, so allow the site time to accept the resent settings.
            let may_accept = has_refusal && has_insisted && began.elapsed() < RESEND_RESPONSE_TIME;
            if !(may_respond || may_accept) || Instant::now() >= ends_at {
                lacking.extend(pending);
                break;
            }

            if !has_printed_note && began.elapsed() > TIMEOUT {
                has_printed_note = true;
                let sites = Vec::from_iter(pending.iter().map(|site| site.site.as_str())).join(", ");
                complain("note", &format!("the change is made; waiting until these sites have {stream}: {sites}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(lacking)
}

/// Warns about each site that lacks settings. If `is_required` is true, any such site is also an error.
pub(crate) fn report_lacking(lacking: &[SiteState], is_required: bool) -> anyhow::Result<()> {
    for SiteState { stream, site, state, cause } in lacking {
        let cause = cause.as_deref().unwrap_or("it has not answered yet");
        complain("warning", &format!("the site {site} lacks the settings of {stream} ({state}): {cause}"));
    }
    if lacking.iter().any(|site| site.state == "waiting") {
        complain(
            "note",
            "the home keeps trying; in a cut, a site acknowledges messages with new topics, and does not store them",
        );
    }
    if lacking.is_empty() || !is_required {
        return Ok(());
    }
    Err(with_hint(anyhow!("the change is made, but not every site has it"), "run the same command to wait again"))
}

/// Warns that deleting the home's stream or bucket does not delete those of the same name at the sites.
pub(crate) fn warn_of_namesakes(home: &Home, deleted: Option<&StreamInfo>) {
    if home.site().is_none() && deleted.is_some_and(|info| is_marked(&info.config)) {
        complain("warning", "the sites keep theirs, with its contents; delete each with --site");
    }
}

/// Prints a table with the state at each site, if the stream is at every site. A site is shown as `current` only if
/// both its settings and its data are up to date.
pub(crate) fn print(out: &mut Out, info: &StreamInfo, all: &SiteData) -> anyhow::Result<()> {
    let row = |SiteState { stream, site, state, cause }| {
        let data = all.at(&site, &stream);
        let lag = data.and_then(|data| data.lag).map_or_else(|| "unknown".to_owned(), |lag| lag.to_string());
        let (state, cause) = match data {
            Some(data) if state == CURRENT => (data.state.clone(), data.cause.clone()),
            _ => (state, cause),
        };
        [site, state, lag, cause.unwrap_or_else(|| "-".to_owned())].map(|text| escape(text.as_bytes())).to_vec()
    };
    print_further_table(out, &["SITE", "STATE", "LAG", "CAUSE"], &Vec::from_iter(states(info).into_iter().map(row)))
}
