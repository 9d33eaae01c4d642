//! `glocal proxy --mqtt`: MQTT ports for devices that have a password in place of a certificate.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_client::{Address, Scheme};
use glocal_config::Config;
use glocal_core::listener::Listener;
use glocal_protocol::proxies::SERVICE_PROXY_DIRECTORY;
use glocal_proxy::ProxyError;
use glocal_proxy::mqtt::{Port, Proxy, Settings, parse_origin};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::{address, reload_until_interrupted, write_ready_file};
use crate::shared::machine::installation::{DirArgs, quoted};
use crate::shared::machine::owner::other_owner;
use crate::shared::terminal::failure::{new_path, usage, with_hint};
use crate::shared::terminal::output::{complain, print};
use crate::shared::terminal::runtime::block_on;

/// Files that identify a broker's directory: each has at least one of them. `bundle.glocal` alone is not enough,
/// because a broker stores it only when the fabric changes.
const BROKER_FILES: [&str; 4] = ["bundle.glocal", "fetched.glocal", "node.toml", "incarnation"];

/// Flags for MQTT.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "MQTT")]
#[command(group(clap::ArgGroup::new("ports").multiple(true).requires_all(["logins", "devices"]).conflicts_with_all(["listen", "password_file"])))]
#[command(group(clap::ArgGroup::new("tls_ports").multiple(true).requires_all(["tls_cert", "tls_key"])))]
pub(super) struct Args {
    /// Address for MQTT without TLS, or only a port on 127.0.0.1.
    #[arg(long, value_name = "ADDRESS", value_parser = address, group = "ports")]
    mqtt: Option<SocketAddr>,
    /// Address for MQTT with TLS.
    #[arg(long, value_name = "ADDRESS", value_parser = address, groups = ["ports", "tls_ports"])]
    mqtt_tls: Option<SocketAddr>,
    /// Address for MQTT over WebSocket without TLS.
    #[arg(long, value_name = "ADDRESS", value_parser = address, group = "ports")]
    mqtt_ws: Option<SocketAddr>,
    /// Address for MQTT over WebSocket with TLS.
    #[arg(long, value_name = "ADDRESS", value_parser = address, groups = ["ports", "tls_ports"])]
    mqtt_wss: Option<SocketAddr>,
    /// File of logins, from 'glocal proxy add-login' or mosquitto_passwd.
    #[arg(long, value_name = "FILE", requires = "ports")]
    logins: Option<PathBuf>,
    /// Directory with a folder for each login, from 'glocal enrol'.
    #[arg(long, value_name = "DIR", requires = "ports")]
    devices: Option<PathBuf>,
    /// MQTT address of the broker; by default that of the only broker in the devices' region. Further addresses are
    /// dialled if the first is down.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = broker, requires = "ports")]
    broker: Vec<Address>,
    /// Certificate chain of the TLS ports (PEM), from any CA that the devices trust.
    #[arg(long, value_name = "FILE", requires = "tls_ports")]
    tls_cert: Option<PathBuf>,
    /// Its private key (PEM): RSA, ECDSA or Ed25519.
    #[arg(long, value_name = "FILE", requires = "tls_ports")]
    tls_key: Option<PathBuf>,
    /// Allows a port without TLS beyond loopback. The network can then read and change passwords and messages.
    #[arg(long, requires = "ports")]
    plain: bool,
    /// Origin of the web pages that may open a WebSocket, such as `https://panel.example`, `null`, or `*` for all;
    /// repeat for more.
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',', value_parser = parse_origin, requires = "ports")]
    origin: Vec<String>,
    /// Address for /metrics, or only a port on 127.0.0.1.
    #[arg(long, value_name = "ADDRESS", value_parser = address, requires = "ports")]
    metrics: Option<SocketAddr>,
    /// Directory of the broker on this machine, whose status and backup include the proxy; by default that of 'glocal
    /// start'.
    #[arg(long, value_name = "DIR", value_parser = new_path, requires = "ports")]
    dir: Option<PathBuf>,
}

fn broker(text: &str) -> Result<Address, String> {
    let text = text.strip_prefix("mqtts://").unwrap_or(text);
    let has_port = text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let address = text.parse::<Address>().ok().filter(|address| has_port && address.scheme() == Scheme::Tls);
    address.ok_or_else(|| "the host and the mqtt_port of a broker are needed, such as plant.example:8883".to_owned())
}

impl Args {
    pub(super) fn has_port(&self) -> bool {
        self.ports().next().is_some()
    }

    fn ports(&self) -> impl Iterator<Item = (Port, SocketAddr)> {
        let all = [
            (Port::Plain, self.mqtt),
            (Port::Tls, self.mqtt_tls),
            (Port::Ws, self.mqtt_ws),
            (Port::Wss, self.mqtt_wss),
        ];
        all.into_iter().filter_map(|(port, address)| Some((port, address?)))
    }

    fn check(&self) -> anyhow::Result<()> {
        let is_exposed = |(port, at): &(Port, SocketAddr)| !port.has_tls() && !at.ip().to_canonical().is_loopback();
        for (_, address) in self.ports().filter(is_exposed) {
            let problem = format!(
                "whoever sees the traffic to {address} can read passwords and messages, and act as each device"
            );
            if !self.plain {
                return Err(usage(problem, "use --mqtt-tls or --mqtt-wss; on a network that you trust, add --plain"));
            }
            complain("warning", &problem);
        }
        if !self.origin.is_empty() && !self.ports().any(|(port, _)| port.is_websocket()) {
            return Err(usage("--origin has no effect without a WebSocket", "add --mqtt-ws or --mqtt-wss"));
        }
        Ok(())
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let (logins, devices) =
            self.logins.clone().zip(self.devices.clone()).context("--logins and --devices are needed")?;
        Ok(Settings {
            ports: self.ports().collect(),
            logins,
            devices,
            brokers: self.broker.clone(),
            tls: self.tls_cert.clone().zip(self.tls_key.clone()),
            origins: self.origin.clone(),
            metrics: self.metrics,
        })
    }

    /// Returns the arguments that name no file.
    fn recorded_arguments(&self) -> Vec<String> {
        let flag = |port| match port {
            Port::Plain => "--mqtt",
            Port::Tls => "--mqtt-tls",
            Port::Ws => "--mqtt-ws",
            Port::Wss => "--mqtt-wss",
        };
        let mut options = Vec::from_iter(self.ports().map(|(port, address)| format!("{}={address}", flag(port))));
        options.extend(self.broker.iter().map(|broker| format!("--broker={}", host_and_port(broker))));
        options.extend(self.origin.iter().map(|origin| format!("--origin={origin}")));
        options.extend(self.metrics.map(|address| format!("--metrics={address}")));
        if self.plain {
            options.push("--plain".to_owned());
        }
        options
    }

    /// Returns the directory for the proxy's record, or `None` if its broker is not known to be on this machine.
    fn record_directory(&self, brokers: &[Address]) -> anyhow::Result<Option<PathBuf>> {
        if self.dir.is_none() && std::env::current_dir().is_ok_and(|here| here == Path::new(SERVICE_PROXY_DIRECTORY)) {
            return Ok(Some(SERVICE_PROXY_DIRECTORY.into()));
        }
        let installation = DirArgs { dir: self.dir.clone() }.installation();
        if self.dir.is_some() {
            let dir = installation?.dir;
            let has_broker = BROKER_FILES.iter().any(|file| dir.join(file).exists());
            anyhow::ensure!(has_broker, "--dir: no broker has its files in {}", quoted(&dir));
            // The broker's user must be able to read the record, and could use a symbolic link to make root write any
            // file.
            anyhow::ensure!(other_owner(&dir).is_none(), "--dir: run the proxy as the owner of {}", quoted(&dir));
            return Ok(Some(dir));
        }
        // Without --dir, the default broker counts only if it belongs to this user and has a port that the proxy dials.
        let Ok(installation) = installation else { return Ok(None) };
        if other_owner(&installation.dir).is_some() {
            return Ok(None);
        }
        let Ok(loaded) = Config::load(&installation.config(), &[], []) else { return Ok(None) };
        let has_port = brokers.iter().any(|broker| loaded.config.ports.get(Listener::Mqtt) == Some(broker.port()));
        Ok(if has_port { Some(installation.dir) } else { None })
    }
}

/// Serves the ports until the command is interrupted.
pub(super) fn run(args: &Args, ready_file: Option<&Path>, is_json: bool) -> anyhow::Result<ExitCode> {
    args.check()?;
    block_on(async {
        let hangups = signal(SignalKind::hangup())?;
        let proxy = Box::pin(Proxy::start(args.settings()?, complain)).await.map_err(advised)?;
        match args.record_directory(&proxy.brokers)? {
            // A failure is only a warning, because a full disk must not prevent devices from connecting.
            Some(directory) => {
                if let Err(error) = proxy.keep_record(&directory, args.recorded_arguments()).await {
                    complain(
                        "warning",
                        &format!("{:#}; the broker's status and backup lack this proxy", advised(error)),
                    );
                }
            }
            None => complain("note", "no status and no backup includes this proxy; on its broker's machine, add --dir"),
        }

        let urls = Vec::from_iter(proxy.ports.iter().map(|(port, address)| format!("{}://{address}", port.scheme())));
        let metrics_url = proxy.metrics.map(|address| format!("http://{address}/metrics"));
        let names = Vec::from_iter(proxy.brokers.iter().map(host_and_port));
        print(is_json, &json!({ "urls": urls, "brokers": names, "metrics": metrics_url }), |out| {
            out.lines(urls.iter().map(|url| format!("listening on {url}")))?;
            out.lines(metrics_url.iter().map(|url| format!("metrics at {url}")))?;
            out.line(&format!("relaying to {}", names.join(", ")))
        })?;
        write_ready_file(ready_file, &urls)?;
        reload_until_interrupted(hangups, || proxy.reload()).await;
        proxy.stop().await;
        Ok(ExitCode::SUCCESS)
    })
}

fn host_and_port(broker: &Address) -> String {
    let (host, port) = (broker.host(), broker.port());
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn advised(error: ProxyError) -> anyhow::Error {
    match error.hint() {
        Some(hint) => with_hint(error.into(), hint),
        None => error.into(),
    }
}
