//! End-to-end encryption (*sealing*) of payloads in the commands that send and receive: the flags `--to`, `--open` and
//! `--from`.
//!
//! With these flags, a command never sends or prints a payload that is not sealed.

use std::path::PathBuf;

use anyhow::anyhow;
use glocal_client::{Client, ConnectOptions, OpenError, Opened, PemSource, Recipient, Sealed, Sealer};
use glocal_core::name::NodeId;
use glocal_core::text::hex;
use glocal_core::time::UnixTime;
use glocal_enroll::{AddressBook, EnrollError};
use serde_json::Value;

use crate::shared::connection::retry::when_ready;
use crate::shared::terminal::failure::{WithHint as _, with_hint};
use crate::shared::terminal::output::complain;

const HEADING: &str = "Sealing";

/// The flag `--to`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ToArgs {
    /// Seals the payload for this recipient: <region>/<name> of your tenant, or a file with its certificate; repeat for
    /// more.
    #[arg(long, value_name = "CLIENT|FILE", help_heading = HEADING)]
    to: Vec<String>,
}

impl ToArgs {
    /// Reads the files and finds the recipients. Returns `None` without the flag.
    pub(crate) async fn sealing(&self, options: &ConnectOptions) -> anyhow::Result<Option<Sealing>> {
        if self.to.is_empty() {
            return Ok(None);
        }
        let mut sealing = Sealing {
            sealer: Sealer::new(options)?,
            from_files: Vec::new(),
            names: Vec::new(),
            book: AddressBook::new(options.clone()),
        };
        for recipient in &self.to {
            // Decide by syntax alone, so that a file in the working directory cannot override a client identity.
            if NodeId::parse(recipient).is_ok() {
                sealing.names.push(recipient.clone());
            } else {
                let read = Recipient::read(&PemSource::File(recipient.into()));
                sealing.from_files.extend(read.hint("--to takes <region>/<name>, or a client's certificate file")?);
            }
        }
        // Resolve the recipients now, so that an unknown one fails before the command waits for its input.
        sealing.recipients().await?;
        Ok(Some(sealing))
    }
}

/// A sealer with the recipients of a command.
pub(crate) struct Sealing {
    pub(crate) sealer: Sealer,
    from_files: Vec<Recipient>,
    names: Vec<String>,
    book: AddressBook,
}

impl Sealing {
    /// Seals a payload.
    pub(crate) async fn seal(&self, subject: &str, payload: &[u8]) -> anyhow::Result<Sealed> {
        Ok(self.sealer.seal(subject, payload, &self.recipients().await?)?)
    }

    /// Seals a payload, and checks that the envelope fits into a message.
    pub(crate) async fn seal_for(&self, client: &Client, subject: &str, payload: &[u8]) -> anyhow::Result<Sealed> {
        let sealed = self.seal(subject, payload).await?;
        check_size(client, payload, &sealed.envelope())?;
        Ok(sealed)
    }

    async fn recipients(&self) -> anyhow::Result<Vec<Recipient>> {
        let mut recipients = self.from_files.clone();
        for name in &self.names {
            // Only transient errors are retried, and get the general advice about a controller.
            let found = when_ready(|| async {
                match self.book.find(name).await {
                    Err(error) if error.is_transient() => Err(error),
                    other => Ok(other),
                }
            });
            recipients.extend(Box::pin(found).await?.map_err(|error| unknown_recipient(name, error))?);
        }
        Ok(recipients)
    }
}

fn unknown_recipient(name: &str, error: EnrollError) -> anyhow::Error {
    let hint = match error {
        EnrollError::Refused(_) => {
            "check the name. A client that the controller does not list is known after its 'glocal renew --force'. For a \
             client of a tenant's own CA, or of another tenant, give --to a certificate file"
        }
        _ => "give --to the recipient's certificate file, such as ./anna.pem",
    };
    with_hint(anyhow!("--to {name}: {error}"), hint)
}

/// Fails if an envelope does not fit into a message.
pub(crate) fn check_size(client: &Client, payload: &[u8], envelope: &[u8]) -> anyhow::Result<()> {
    let payload_max = client.whoami().max_payload as usize;
    let added = envelope.len().saturating_sub(payload.len());
    anyhow::ensure!(
        envelope.len() <= payload_max,
        "with its seal of {added} bytes, the payload is larger than the fabric's {payload_max} bytes per message"
    );
    Ok(())
}

/// The flags `--open` and `--from`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct OpenArgs {
    /// Opens sealed messages, and refuses all others.
    #[arg(long, help_heading = HEADING)]
    open: bool,
    /// Accepts only these senders: the clients in this certificate file, or your tenant's clients that its CAs have
    /// certified; repeat for more. The default is your tenant's clients under the fabric's root.
    #[arg(long = "from", visible_alias = "signed-by", value_name = "FILE", requires = "open", help_heading = HEADING)]
    signed_by: Vec<PathBuf>,
}

impl OpenArgs {
    /// Reads the files. Returns `None` without the flag.
    pub(crate) fn opener(&self, options: &ConnectOptions) -> anyhow::Result<Option<Sealer>> {
        if !self.open {
            return Ok(None);
        }
        opener(options, &self.signed_by).map(Some)
    }
}

/// Returns a sealer that accepts the senders in these files. If there are none, it accepts the client's own tenant.
pub(crate) fn opener(options: &ConnectOptions, senders: &[PathBuf]) -> anyhow::Result<Sealer> {
    let sealer = Sealer::new(options)?;
    require_opening_key(&sealer)?;
    if senders.is_empty() {
        return Ok(sealer);
    }
    let files: Vec<_> = senders.iter().cloned().map(PemSource::File).collect();
    Ok(sealer.accepting(&files)?)
}

/// Fails if the client's key is of a type that cannot decrypt sealed messages.
pub(crate) fn require_opening_key(sealer: &Sealer) -> anyhow::Result<()> {
    if sealer.can_open() {
        return Ok(());
    }
    Err(OpenError::KeyKind).hint("get a certificate for a P-256 key")
}

/// Warns of a message that the command skips.
pub(crate) fn warn_refused(sealer: &Sealer, about: &str, error: &OpenError) {
    complain("warning", &format!("{about} is refused: {error} ({} refused so far)", sealer.refused()));
}

/// Returns the error for a refused message that makes the command fail.
pub(crate) fn refused(about: &str, error: &OpenError) -> anyhow::Error {
    let refusal = anyhow!("{about} is refused: {error}");
    match error {
        OpenError::Sender(_) => with_hint(refusal, "to trust this sender, give --signed-by its certificate file"),
        OpenError::NotARecipient => {
            with_hint(refusal, "use the context of a recipient, with the key that it had when the message was sealed")
        }
        _ => refusal,
    }
}

/// Returns the members that an opened message adds to its JSON object.
pub(crate) fn facts(opened: &Opened) -> [(&'static str, Value); 3] {
    let seconds = opened.time().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs();
    [
        ("signed_by", opened.sender().to_string().into()),
        ("signed_at", UnixTime(seconds.cast_signed()).to_string().into()),
        ("signed_id", hex(&opened.id()).into()),
    ]
}
