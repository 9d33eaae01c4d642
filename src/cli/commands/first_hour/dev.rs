//! `glocal dev`: parses the flags, handles signals, and prints the addresses. The crate `glocal-dev` runs the fabric.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use glocal_core::name::TenantId;
use glocal_dev::{Credentials, DevError, Directory, Fabric, MQTT_PORT_DEFAULT, NATS_PORT_DEFAULT, Settings, Urls};
use glocal_fabric::plan::tenant_name;
use glocal_fabric::words::quoted_path;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::shared::connection::context_store::{Saved, Store};
use crate::shared::terminal::failure::{new_path, usage, with_hint};
use crate::shared::terminal::first_process::leave_signals_to_command;
use crate::shared::terminal::output::{Out, complain, print};

const EXAMPLES: &str = "\
Examples:
  glocal dev                               nats://127.0.0.1:4222 and mqtt://127.0.0.1:1883
  glocal dev --tenant acme --tenant beta   beta gets the ports 4223 and 1884
  glocal dev --port 0 --json               for tests: free ports, and one line when it is ready
  glocal dev --dir data                    keeps streams, buckets and keys for the next run
  glocal dev --listen 0.0.0.0              in a container

A client of a tenant's NATS or MQTT port needs no certificate and no password. Every user of this
machine can use these ports, so never use this command in production; 'glocal init' creates a real
fabric. None of your saved contexts is read or changed.

The dashboard and the ports for mutual TLS get free ports. If --listen is not loopback and --port is
not 0, they get 32080 (dashboard), 32010 (native), 4443 (NATS), 8883 (MQTT) and 8443 (HTTP).";

/// Maximum time for which the runtime waits for its remaining tasks, which may still write into the directory.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `glocal dev`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Tenant that gets ports; repeat for several. By default those that --dir already has, or 'main'.
    #[arg(long = "tenant", value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    tenants: Vec<TenantId>,
    /// NATS port of the first tenant; further tenants get the next ports. 0 picks free ports for everything.
    #[arg(short, long, value_name = "PORT", default_value_t = NATS_PORT_DEFAULT)]
    port: u16,
    /// MQTT port of the first tenant; 1883 by default, or a free port with --port 0.
    #[arg(long, value_name = "PORT")]
    mqtt_port: Option<u16>,
    /// IP address of all ports. Anyone who can reach it can read and write the messages of every tenant.
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    listen: IpAddr,
    /// Keeps all data in this directory, which must be new, empty, or from an earlier run.
    #[arg(long, value_name = "DIR", value_parser = new_path)]
    dir: Option<PathBuf>,
    /// Prints one line of JSON with the URLs and the files for mutual TLS, once clients can connect.
    #[arg(long)]
    json: bool,
}

impl Args {
    fn settings(&self) -> Settings {
        let mqtt_port_default = if self.port == 0 { 0 } else { MQTT_PORT_DEFAULT };
        Settings {
            tenants: self.tenants.clone(),
            listen: self.listen,
            nats_port: self.port,
            mqtt_port: self.mqtt_port.unwrap_or(mqtt_port_default),
        }
    }
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let runtime = glocal_node::session_runtime(0).context("cannot start the runtime")?;
    // The handlers exist before the first file, so that a signal during the start leaves no file either.
    let mut signals = runtime.block_on(async { StopSignals::take() })?;
    let directory = match &args.dir {
        Some(dir) => Directory::kept(dir),
        None => Directory::temporary(),
    };
    let directory = directory.map_err(advised)?;
    let served = runtime.block_on(serve(args, &directory, &mut signals));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    drop(directory);
    served
}

async fn serve(args: &Args, directory: &Directory, signals: &mut StopSignals) -> anyhow::Result<ExitCode> {
    let settings = args.settings();
    let fabric = Box::pin(Fabric::start(&settings, directory, complain)).await.map_err(advised)?;
    if settings.is_exposed() {
        let risk = "can read and write the messages of every tenant, without a login and without encryption";
        complain("warning", &format!("anyone who can reach {} {risk}", settings.listen));
    }
    let wait = async {
        let urls = fabric.urls();
        save_contexts(urls)?;
        print(args.json, &serde_json::to_value(urls)?, |out| show(out, urls, args.dir.is_some()))?;
        tokio::select! {
            () = signals.next() => Ok(ExitCode::SUCCESS),
            () = fabric.broken() => anyhow::bail!("the broker has failed; see the lines above"),
        }
    };
    let result = wait.await;
    fabric.stop().await;
    result
}

/// Saves a context for each tenant in the fabric's own directory, where the user's other commands never look. The first
/// tenant's context is the current one.
fn save_contexts(urls: &Urls) -> anyhow::Result<()> {
    let store = Store { dir: urls.dir.clone() };
    for tenant in &urls.tenants {
        let Credentials { root, cert, key } = tenant.credentials.clone();
        let server = vec![urls.tls.native.clone()];
        store.save(&tenant.tenant, &Saved { server, root, cert: Some(cert), key: Some(key), ..Saved::default() })?;
    }
    urls.tenants.first().map_or(Ok(()), |first| store.set_current(&first.tenant))
}

fn show(out: &mut Out, urls: &Urls, keeps_data: bool) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    for tenant in &urls.tenants {
        rows.push((format!("tenant {}", tenant.tenant), format!("{}  {}", tenant.nats, tenant.mqtt)));
    }
    rows.push(("dashboard".to_owned(), urls.dashboard.clone()));
    rows.push(("commands".to_owned(), format!("GLOCAL_CONFIG_DIR={} glocal sub '>'", quoted_path(&urls.dir))));
    let files = format!("{} (--json lists the certificates and ports for mutual TLS)", urls.dir.display());
    rows.push(("files".to_owned(), files));
    let width = rows.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    out.lines(rows.iter().map(|(label, value)| format!("{label:width$}  {value}")))?;
    let fate = if keeps_data { "keeps" } else { "deletes" };
    out.line(&format!("Ready. Clients need no login. Ctrl-C stops the fabric, and {fate} its files."))
}

fn advised(error: DevError) -> anyhow::Error {
    let hint = error.hint();
    if error.is_usage() { usage(error.to_string(), hint) } else { with_hint(error.into(), hint) }
}

/// Handlers of the signals that stop the fabric. SIGHUP is among them, because a closed terminal must leave no files.
struct StopSignals([Signal; 3]);

impl StopSignals {
    fn take() -> std::io::Result<Self> {
        let signals =
            [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
        leave_signals_to_command();
        Ok(Self(signals))
    }

    async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn the_default_ports_are_those_that_clients_dial_and_port_0_frees_both() {
        for (line, expected) in [
            ("dev", (4222, 1883)),
            ("dev --port 5000", (5000, 1883)),
            ("dev --port 0", (0, 0)),
            ("dev --port 0 --mqtt-port 5001", (0, 5001)),
        ] {
            let matches = Args::augment_args(clap::Command::new("dev")).get_matches_from(line.split(' '));
            let settings = Args::from_arg_matches(&matches).unwrap().settings();
            assert_eq!((settings.nats_port, settings.mqtt_port), expected, "{line}");
        }
    }
}
