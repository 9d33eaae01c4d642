//! `glocal seal` and `glocal open`: encrypt a payload for its recipients and sign it (*seal* it), and decrypt it again.
//! They work on files, and neither connects to a broker.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_client::Headers;

use crate::limits::{SEALED_FILE_BYTES_MAX, SEALED_PAYLOAD_BYTES_MAX};
use crate::shared::connection::connect::ConnectArgs;
use crate::shared::connection::renewal;
use crate::shared::messages::message::object;
use crate::shared::messages::sealing::{ToArgs, facts, opener, refused};
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::{Out, note, stderr_is_terminal, stdout_is_terminal};
use crate::shared::terminal::runtime::block_on;

const SEAL_EXAMPLES: &str = "\
Examples:
  glocal seal reports.may --to lab/anna < may.pdf > may.sealed
  glocal seal reports.may --to anna.pem --to bob.pem < may.pdf > may.sealed

The output is the same envelope that 'glocal pub --to' sends. Only recipients can open it: to read
it yourself, add your own name.";

const OPEN_EXAMPLES: &str = "\
Examples:
  glocal open < may.sealed > may.pdf
  glocal open reports.may --from alice.pem < may.sealed     only this subject, only this sender
  glocal open --json < may.sealed | jq -r .signed_by

Nothing is printed unless the envelope is whole and its sender is accepted. Its age does not matter.";

/// Arguments of `glocal seal`.
#[derive(Debug, clap::Args)]
#[command(after_help = SEAL_EXAMPLES, mut_arg("to", |to| to.required(true)))]
pub(crate) struct SealArgs {
    /// Subject that is signed with the payload.
    subject: String,
    #[command(flatten)]
    to: ToArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `glocal open`.
#[derive(Debug, clap::Args)]
#[command(after_help = OPEN_EXAMPLES)]
pub(crate) struct OpenArgs {
    /// Subject for which the envelope must be sealed; any by default.
    subject: Option<String>,
    /// Accepts only these senders: the clients in this certificate file, or your tenant's clients that its CAs have
    /// certified; repeat for more. The default is your tenant's clients under the fabric's root.
    #[arg(long, visible_alias = "signed-by", value_name = "FILE")]
    from: Vec<PathBuf>,
    /// Prints one JSON object with the payload, its subject and its sender.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs `glocal seal`.
pub(crate) fn seal(args: &SealArgs) -> anyhow::Result<ExitCode> {
    if stdout_is_terminal() {
        return Err(usage("an envelope is not text", "write it to a file with '> FILE', or add '| base64'"));
    }
    let options = args.connect.credentials()?;
    let sealed = block_on(async {
        renewal::before_use(&options).await;
        let sealing = args.to.sealing(&options).await?.context("no recipient is given")?;
        sealing.seal(&args.subject, &read_input(SEALED_PAYLOAD_BYTES_MAX)?).await
    })?;
    let mut out = Out::new();
    out.bytes(&sealed.envelope())?;
    out.finish()
}

/// Runs `glocal open`.
pub(crate) fn open(args: &OpenArgs) -> anyhow::Result<ExitCode> {
    let sealer = opener(&args.connect.credentials()?, &args.from)?;
    let opened = sealer.open_stored(args.subject.as_deref(), &read_input(SEALED_FILE_BYTES_MAX)?);
    let opened = opened.map_err(|error| refused("the input", &error))?;
    let mut out = Out::new();
    if args.json {
        let document = object(opened.subject(), &Headers::new(), opened.payload(), facts(&opened));
        out.json(&document)?;
        return out.finish();
    }
    if stderr_is_terminal() {
        note(&format!("signed by {} for '{}'", opened.sender(), opened.subject()));
    }
    out.raw(opened.payload())?;
    out.finish()
}

fn read_input(bytes_max: usize) -> anyhow::Result<Vec<u8>> {
    let mut stdin = std::io::stdin();
    if std::io::IsTerminal::is_terminal(&stdin) {
        note("reading standard input; Ctrl-D ends it");
    }
    let bytes = glocal_files::read_start(&mut stdin, bytes_max as u64 + 1).context("cannot read standard input")?;
    anyhow::ensure!(bytes.len() <= bytes_max, "standard input is larger than {} MiB; split it", bytes_max >> 20);
    Ok(bytes)
}
