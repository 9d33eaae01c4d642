//! Message flags and printing of messages, shared by the messaging commands.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use glocal_client::{Headers, Message, Opened, Publish, Sealer};
use glocal_core::name::Class;
use serde_json::{Value, json};

use super::sealing::{self, warn_refused};
use crate::shared::terminal::output::{self, Out, escape};
use crate::shared::terminal::units::seconds;

/// Flags of a message to send.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Message")]
pub(crate) struct MessageArgs {
    /// Class of the message: live and tele are delivered at most once; ctrl and bulk are acknowledged.
    #[arg(long, value_name = "CLASS", value_parser = class, default_value = "live")]
    class: Option<Class>,
    /// Header of the message; repeat for more.
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<(String, String)>,
    /// Time to live of the message, such as 500ms; a number alone means seconds.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    ttl: Option<Duration>,
}

impl MessageArgs {
    /// Makes a message with these flags.
    pub(crate) fn publish(&self, subject: &str, payload: Vec<u8>) -> anyhow::Result<Publish> {
        let mut headers = Headers::new();
        for (name, value) in &self.header {
            headers.add(name, value).with_context(|| format!("header '{name}'"))?;
        }
        Ok(Publish { headers, class: self.class, ttl: self.ttl, ..Publish::new(subject, payload) })
    }
}

/// Parses the name of a class.
pub(crate) fn class(text: &str) -> Result<Class, String> {
    Class::from_name(text).ok_or_else(|| "live, ctrl, tele or bulk is needed".to_owned())
}

/// Parses `NAME=VALUE`.
pub(crate) fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("NAME=VALUE is needed")?;
    Headers::new().add(name, value).map_err(|error| error.to_string())?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Output format of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// `subject payload` on one line, escaped.
    Line,
    /// The payload on one line, escaped.
    Payload,
    /// The unchanged payload and a line end.
    Raw,
    /// One JSON object on one line.
    Json,
}

/// A received message, with its contents if it was sealed.
pub(crate) struct Received {
    pub(crate) message: Message,
    pub(crate) opened: Option<Opened>,
    /// True if the signer is of another tenant.
    is_foreign: bool,
    /// MQTT topic of the message's subject, if the user has requested topics.
    pub(crate) topic: Option<String>,
}

impl Received {
    /// Wraps a message without decrypting it.
    pub(crate) const fn unsealed(message: Message) -> Self {
        Self { message, opened: None, is_foreign: false, topic: None }
    }

    /// Returns a message that `sealer` has opened.
    pub(crate) fn opened(message: Message, opened: Opened, sealer: &Sealer) -> Self {
        let is_foreign = opened.sender().tenant() != sealer.agent().tenant();
        Self { message, opened: Some(opened), is_foreign, topic: None }
    }

    /// Decrypts a message if a sealer is given. Prints a warning and returns `None` if the sealer refuses the message.
    pub(crate) fn accept(message: Message, sealer: Option<&Sealer>) -> Option<Self> {
        let Some(sealer) = sealer else { return Some(Self::unsealed(message)) };
        match sealer.open(message.subject(), message.payload()) {
            Ok(opened) => Some(Self::opened(message, opened, sealer)),
            Err(error) => {
                warn_refused(sealer, &format!("a message on '{}'", message.subject()), &error);
                None
            }
        }
    }

    /// Returns the payload, decrypted if the message was opened.
    pub(crate) fn payload(&self) -> &[u8] {
        self.opened.as_ref().map_or(self.message.payload(), Opened::payload)
    }

    /// Like [`Message::sender`], but returns the signer of a sealed message, because a broker could forge the sender.
    pub(crate) fn sender(&self) -> Option<&str> {
        match self.opened.as_ref().map(Opened::sender) {
            None => self.message.sender(),
            Some(signer) if self.is_foreign => Some(signer.tenant()),
            Some(signer) => signer.name(),
        }
    }
}

/// Prints one message.
pub(crate) fn print(out: &mut Out, received: &Received, form: Form) -> anyhow::Result<()> {
    match form {
        Form::Line => {
            let name = received.topic.as_deref().unwrap_or_else(|| received.message.subject());
            out.bytes(escape(name.as_bytes()).as_bytes())?;
            out.bytes(b" ")?;
            out.line(&escape(received.payload()))
        }
        Form::Payload => out.line(&escape(received.payload())),
        Form::Raw => {
            out.raw(received.payload())?;
            out.bytes(b"\n")
        }
        Form::Json => out.json(&message_json(received)),
    }
}

fn message_json(received: &Received) -> Value {
    let message = &received.message;
    let facts = [
        ("topic", received.topic.as_deref().into()),
        ("class", message.class().as_str().into()),
        ("sender", received.sender().into()),
        ("reply", message.reply().into()),
        ("seq", message.seq().into()),
        ("redelivered", message.is_redelivered().then_some(true).into()),
    ];
    let signed = received.opened.iter().flat_map(sealing::facts);
    object(message.subject(), &message.headers(), received.payload(), facts.into_iter().chain(signed))
}

/// Returns a message and additional `facts` as a JSON object. Null members are omitted.
pub(crate) fn object(
    subject: &str,
    headers: &Headers,
    payload: &[u8],
    facts: impl IntoIterator<Item = (&'static str, Value)>,
) -> Value {
    let (text, base64) = match std::str::from_utf8(payload) {
        Ok(text) => (Value::from(text), Value::Null),
        Err(_) => (Value::Null, Value::from(BASE64_STANDARD.encode(payload))),
    };
    let pairs: Vec<_> = headers.iter().map(|(name, value)| [name, value]).collect();
    let header_list = if headers.is_empty() { Value::Null } else { json!(pairs) };
    let content =
        [("subject", Value::from(subject)), ("payload", text), ("payload_base64", base64), ("headers", header_list)];
    facts.into_iter().chain(content).filter(|(_, value)| !value.is_null()).collect()
}

/// Reports that the subscriptions are active: with a line on standard error, and with a file if one is given.
pub(crate) fn report_ready(file: Option<&Path>) -> anyhow::Result<()> {
    output::note("subscribed");
    if let Some(path) = file {
        std::fs::write(path, "subscribed\n").with_context(|| format!("cannot write '{}'", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_checked_when_parsed() {
        assert_eq!(header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        for bad in ["a", "=x", "a b=c", "a=x\ny"] {
            assert!(header(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn classes_have_their_names() {
        assert_eq!(class("bulk"), Ok(Class::Bulk));
        assert!(class("Bulk").is_err() && class("").is_err());
    }
}
