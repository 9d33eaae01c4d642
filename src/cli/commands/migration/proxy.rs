//! `glocal proxy`: opens ports for applications that cannot use a client certificate. This module starts the port for
//! NATS, and [`mqtt`] starts the ports for devices.

mod login;
mod mqtt;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use glocal_client::{ConnectError, ConnectOptions, NatsSession};
use glocal_fabric::files::read_password;
use glocal_proxy::nats::{self, Relay};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::shared::connection::connect::ConnectArgs;
use crate::shared::terminal::failure::{WithHint as _, new_path, usage, with_hint};
use crate::shared::terminal::output::{complain, print};
use crate::shared::terminal::runtime::{block_on, interrupted};

const EXAMPLES: &str = "\
Examples:
  glocal proxy                                     nats://127.0.0.1:4222, as the current context
  glocal proxy --listen 4223 --context billing
  glocal proxy --listen 172.17.0.1:4222 --password-file proxy.password   for containers
  glocal proxy --mqtt 1883 --logins logins --devices devices   MQTT devices with passwords
  glocal proxy --mqtt-tls 0.0.0.0:8884 --tls-cert proxy.pem --tls-key proxy.key \\
    --logins logins --devices devices
  glocal proxy --mqtt-ws 9001 --origin http://localhost:3000 --logins logins --devices devices

NATS: anyone who reaches the port acts as this client. On loopback, that is every user of this
machine. Any other address requires a password, which clients send with any user name, or as their
token. So does the identity of an administrator or a superuser. Traffic between a client and the
proxy is not encrypted.

MQTT: each login acts as the client whose folder has the login's name. The proxy renews these
clients' certificates, and opens no NATS port.
The package has a service: systemctl enable --now glocal-proxy@NAME

SIGHUP makes the proxy read its files again.";

/// Arguments of `glocal proxy`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<login::Command>,
    /// IP address and port for NATS clients, or only a port on 127.0.0.1.
    #[arg(short, long, value_name = "ADDRESS", default_value = "127.0.0.1:4222", value_parser = address)]
    listen: SocketAddr,
    /// File with the password that NATS clients must send.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Writes the URL of each port into this file, once clients can connect.
    #[arg(long, value_name = "PATH", value_parser = new_path)]
    ready_file: Option<PathBuf>,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    mqtt: mqtt::Args,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    if let Some(command) = &args.command {
        return login::run(command);
    }
    if args.mqtt.has_port() {
        if !args.connect.flags().is_empty() {
            let hint = "each login has its own certificate, and --broker HOST:PORT names the broker's MQTT port";
            return Err(usage(format!("MQTT does not use{}", args.connect.flags()), hint));
        }
        return mqtt::run(&args.mqtt, args.ready_file.as_deref(), args.json);
    }
    let password = args.password_file.as_deref().map(read_password).transpose()?;
    if password.is_none() && !args.listen.ip().to_canonical().is_loopback() {
        let problem = format!("other machines may reach {}, so it needs a password", args.listen);
        return Err(usage(problem, "add --password-file FILE, or listen on 127.0.0.1"));
    }
    block_on(async move {
        let hangups = signal(SignalKind::hangup())?;
        // This short session identifies the client, explains a refusal, and starts the renewal of the certificate.
        let client = args.connect.connect(true).await?;
        let options = client.options().clone();
        let identity = client.whoami();
        client.close().await;
        let agent = [Some(&identity.tenant), identity.region.as_ref(), identity.agent.as_ref()];
        let agent = agent.into_iter().flatten().map(String::as_str).collect::<Vec<_>>().join("/");
        let info = first_info(&options, &agent, password.is_some()).await?;

        let listener =
            TcpListener::bind(args.listen).await.with_context(|| format!("cannot listen on {}", args.listen));
        let listener = listener
            .hint("choose another port with --listen; a broker or nats-server on this machine may be using this one")?;
        let address = listener.local_addr()?;
        announce(&args, address, &agent)?;
        let relay = Arc::new(Relay::new(options, info, password, address, complain));
        tokio::spawn(nats::serve(listener, Arc::clone(&relay)));
        let reload = || match args.password_file.as_deref().map(read_password) {
            Some(Ok(password)) => relay.set_password(password),
            Some(Err(error)) => complain("warning", &format!("{error:#}; the earlier password stays in force")),
            None => {}
        };
        reload_until_interrupted(hangups, reload).await;
        Ok(ExitCode::SUCCESS)
    })
}

/// Returns the NATS `INFO` line of a broker. Fails if that broker would refuse the port's clients, which act as `agent`.
async fn first_info(options: &ConnectOptions, agent: &str, has_password: bool) -> anyhow::Result<Vec<u8>> {
    let session = dial(options).await?;
    let info = session.info.clone();
    if !has_password && nats::needs_login(session).await.context("the broker has not answered a NATS client")? {
        return Err(with_hint(
            anyhow::anyhow!("{agent} is an administrator or a superuser, so a port without a login cannot act as it"),
            "make an ordinary client with 'glocal token create --agent TENANT/REGION/NAME | glocal join -', and pass \
             --context NAME; or add --password-file FILE",
        ));
    }
    Ok(info)
}

async fn dial(options: &ConnectOptions) -> anyhow::Result<NatsSession> {
    match options.dial_nats().await {
        Ok(session) => Ok(session),
        Err(error @ ConnectError::NoAddress) => {
            Err(error).hint("a proxy needs an address with tls://, not only quic://")
        }
        Err(error) => Err(error.into()),
    }
}

fn announce(args: &Args, address: SocketAddr, agent: &str) -> anyhow::Result<()> {
    let warning = match args.password_file {
        None => {
            format!("every user of this machine can act as {agent} through this port; --password-file restricts it")
        }
        Some(_) => {
            format!("whoever has the password can act as {agent}; it and all messages reach this port unencrypted")
        }
    };
    complain("warning", &warning);
    let url = format!("nats://{address}");
    print(args.json, &json!({ "url": url, "agent": agent }), |out| out.line(&format!("listening on {url}")))?;
    write_ready_file(args.ready_file.as_deref(), &[url])
}

/// Parses the address of a port.
fn address(text: &str) -> Result<SocketAddr, String> {
    match text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>() {
        Ok(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        Err(_) => text
            .parse()
            .map_err(|_| "a port, or an IP address with a port such as 127.0.0.1:4222, is needed".to_owned()),
    }
}

/// Writes the file of `--ready-file`.
fn write_ready_file(file: Option<&Path>, urls: &[String]) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    std::fs::write(file, urls.join("\n") + "\n").with_context(|| format!("cannot write '{}'", file.display()))
}

/// Calls `reload` for each SIGHUP, until the command is interrupted.
async fn reload_until_interrupted(mut hangups: Signal, reload: impl Fn()) {
    let reloading = async {
        while hangups.recv().await.is_some() {
            reload();
        }
    };
    tokio::select! {
        () = reloading => {}
        () = interrupted() => {}
    }
}
