//! The flag `--quarantine` of `glocal stream dead`, `redrive` and `purge`: lists, releases and discards the replicated
//! messages that a stream has set aside.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::anyhow;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use glocal_client::{ErrorKind, Headers, Origin};
use glocal_core::text::shell_word;
use glocal_wire::mqtt::names::topic_warning;
use serde::Deserialize;
use serde_json::{Value, json};

use super::get::{Entry, origin_fact};
use crate::shared::streams::home::{Home, at, site};
use crate::shared::streams::listing::print_list;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::fields::{cells, text};
use crate::shared::terminal::output::{complain, counted, escape};

/// Flags of the commands that otherwise work on the dead letters of a consumer.
#[derive(Debug, clap::Args)]
pub(super) struct QuarantineArgs {
    /// Uses the stream's quarantined messages from sites, instead of dead letters.
    #[arg(long, conflicts_with = "consumer")]
    quarantine: bool,
    /// With --quarantine: only the messages of this site.
    #[arg(long, value_name = "SITE", value_parser = site, requires = "quarantine", conflicts_with = "consumer")]
    from: Option<String>,
    /// With --quarantine: only the messages that match this filter.
    #[arg(long, value_name = "FILTER", requires = "quarantine", conflicts_with = "consumer")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: Option<String>,
}

impl QuarantineArgs {
    /// Returns the selected messages, or `None` without `--quarantine`.
    pub(super) fn selection<'a>(&'a self, stream: &'a str) -> Option<QuarantineSelection<'a>> {
        if !self.quarantine {
            return None;
        }
        Some(QuarantineSelection { stream, site: self.from.as_deref(), filter: self.subject.as_deref() })
    }
}

/// Selection of messages in the quarantine of a stream.
pub(super) struct QuarantineSelection<'a> {
    pub(super) stream: &'a str,
    pub(super) site: Option<&'a str>,
    pub(super) filter: Option<&'a str>,
}

/// Response to one request.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Page {
    messages: Vec<Value>,
    redriven: u64,
    /// Number of messages that were not released, by reason.
    kept: BTreeMap<String, u64>,
    purged: u64,
    /// Start of the next page, or null after the last one.
    cursor: Value,
}

impl QuarantineSelection<'_> {
    /// Prints at most `count` messages.
    pub(super) async fn list(&self, home: &Home, count: usize) -> anyhow::Result<ExitCode> {
        let mut items = Vec::new();
        let collect = |page: Page| {
            items.extend(page.messages);
            items.len() <= count
        };
        self.for_each_page(home, "LIST", collect).await?;
        let mut found =
            items.iter().take(count).map(|item| self.message_json(item)).collect::<anyhow::Result<Vec<_>>>()?;
        if items.len() > count {
            complain(
                "note",
                "there are more messages; a higher --count shows them, and 'glocal stream info' counts them",
            );
            if let Some(last) = found.last_mut().and_then(Value::as_object_mut) {
                last.insert("more".to_owned(), true.into());
            }
        }
        let row = |item: &Value| {
            let reason =
                if at(item, "/reason").is_null() { "can be released".to_owned() } else { text(item, "reason") };
            let payload = if item.get("payload").is_some() { text(item, "payload") } else { "(binary)".to_owned() };
            [cells(item, &["site", "seq", "subject"]), vec![reason, payload]].concat()
        };
        let which = if self.site.or(self.filter).is_some() { "no such" } else { "no" };
        let none = format!("{} has {which} messages", self.title());
        print_list(home, &found, &["SITE", "SEQUENCE", "SUBJECT", "REASON", "PAYLOAD"], row, &none)
    }

    /// Releases the messages that the stream now accepts. Fails if any selected message stays in the quarantine.
    pub(super) async fn release(&self, home: &Home) -> anyhow::Result<ExitCode> {
        let mut released = 0;
        let mut reasons = BTreeMap::<String, u64>::new();
        let add = |page: Page| {
            released += page.redriven;
            for (reason, count) in page.kept {
                *reasons.entry(reason).or_default() += count;
            }
            true
        };
        self.for_each_page(home, "RELEASE", add).await?;
        let kept: u64 = reasons.values().sum();
        let line = format!("released {} from {}", counted(released, "message"), home.with_site_name(&self.title()));
        let code = home.print_result(&json!({ "redriven": released, "kept": kept }), &line)?;
        if kept == 0 {
            return Ok(code);
        }
        let reasons = reasons.iter().map(|(reason, count)| format!("{} ({count})", escape(reason.as_bytes())));
        let error = anyhow!("{} not released: {}", counted(kept, "message"), Vec::from_iter(reasons).join("; "));
        let hint = format!(
            "run this command again once the cause is removed. The messages of a revoked or removed site can only be \
             listed, and discarded with 'glocal stream purge {} --quarantine'",
            shell_word(self.stream)
        );
        Err(with_hint(error, hint))
    }

    /// Deletes the messages.
    pub(super) async fn discard(&self, home: &Home) -> anyhow::Result<ExitCode> {
        let mut purged = 0;
        let add = |page: Page| {
            purged += page.purged;
            true
        };
        self.for_each_page(home, "DISCARD", add).await?;
        let line = format!("deleted {} of {}", counted(purged, "message"), home.with_site_name(&self.title()));
        home.print_result(&json!({ "success": true, "purged": purged }), &line)
    }

    /// Requests one page after the other, as long as `take` returns true.
    async fn for_each_page(&self, home: &Home, action: &str, mut take: impl FnMut(Page) -> bool) -> anyhow::Result<()> {
        if let Some(warning) = self.filter.and_then(topic_warning) {
            complain("warning", &warning);
        }
        let request = format!("STREAM.QUARANTINE.{action}.{}", self.stream);
        let mut cursor = Value::Null;
        loop {
            let body = json!({ "site": self.site, "filter": self.filter, "cursor": cursor });
            let response = match home.streams.api(&request, body).await {
                Ok(response) => response,
                Err(error) if error.kind() == Some(ErrorKind::UnknownSite) && self.site.is_some() => {
                    let hint =
                        "check --from; 'glocal stream info' names the sites that have messages in the quarantine";
                    return Err(with_hint(anyhow!("{}: {error}", self.title()), hint));
                }
                Err(error) => return Err(home.advised(&self.title(), error)),
            };
            let mut page = Page::deserialize(response)?;
            cursor = page.cursor.take();
            if !take(page) || cursor.is_null() {
                return Ok(());
            }
        }
    }

    /// Returns a listed message in the form of `stream get --json`, with its sequence at the site.
    fn message_json(&self, item: &Value) -> anyhow::Result<Value> {
        let Some(subject) = at(item, "/subject").as_str() else {
            return Ok(json!({ "site": at(item, "/site"), "reason": at(item, "/reason"), "payload": "" }));
        };
        let decoded = |pointer| STANDARD.decode(at(item, pointer).as_str().unwrap_or_default());
        let headers = Headers::decode(&decoded("/hdrs")?);
        let origin = Origin::of(&headers, &Origin::new(self.stream, subject, 0, 0, at(item, "/site").as_str()));
        let copied =
            ["site", "time", "reason", "payload_bytes"].map(|key| (key, item.get(key).cloned().unwrap_or_default()));
        let facts = copied.into_iter().chain([origin_fact(&origin)]).collect();
        Ok(Entry { seq: origin.seq, subject: subject.to_owned(), headers, payload: decoded("/data")?, facts }.json())
    }

    fn title(&self) -> String {
        format!("the quarantine of {}", self.stream)
    }
}
