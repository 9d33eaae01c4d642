//! `glocal proxy --mqtt`: MQTT ports for devices that have a password in place of a certificate.
//!
//! The proxy checks the password, removes it from `CONNECT`, and connects to a broker with the certificate of that login. From then on, it
//! only relays bytes, and both connections end together. It never redials, pings or sends `DISCONNECT`. So wills, takeover, keep-alive and
//! stored sessions are those of the broker.

mod devices;
mod gate;
mod logins;
mod relay;
mod report;
mod server_certificate;
mod watch;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use glocal_client::{Address, Scheme};
use glocal_node::net::sockets;
use glocal_node::os::descriptors;
use serde_json::json;
use tokio::net::TcpListener;

use self::devices::Devices;
use self::gate::{Gate, Port};
use self::logins::Logins;
use self::relay::Relay;
use self::report::Report;
use self::server_certificate::ServerCertificate;
use super::listening::{address, tell_ready};
use crate::output::{complain, print};
use crate::runtime::{block_on, interrupted};
use crate::{WithHint as _, usage};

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
    /// MQTT port of the broker; by default the only one of the devices' region. A further one is dialled if the first is down.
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
    /// Origin of the web pages that may open a WebSocket, such as `https://panel.example`; repeat for more.
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',', value_parser = origin, requires = "ports")]
    origin: Vec<String>,
    /// Address for /metrics, or only a port on 127.0.0.1.
    #[arg(long, value_name = "ADDRESS", value_parser = address, requires = "ports")]
    metrics: Option<SocketAddr>,
}

fn broker(text: &str) -> Result<Address, String> {
    let text = text.strip_prefix("mqtts://").unwrap_or(text);
    let has_port = text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let address = text.parse::<Address>().ok().filter(|address| has_port && address.scheme() == Scheme::Tls);
    address.ok_or_else(|| "the host and the mqtt_port of a broker are needed, such as plant.example:8883".to_owned())
}

/// Returns an origin as browsers send it.
fn origin(text: &str) -> Result<String, String> {
    let text = text.trim_end_matches('/').to_ascii_lowercase();
    let Some((scheme, host)) =
        text.split_once("://").filter(|(_, host)| !host.is_empty() && !host.contains(['/', '*']))
    else {
        return Err("an origin has a scheme and one host, and no path, such as https://panel.example".to_owned());
    };
    let usual_port = if scheme == "https" { ":443" } else { ":80" };
    Ok(format!("{scheme}://{}", host.strip_suffix(usual_port).unwrap_or(host)))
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
}

/// Serves the ports until a signal.
pub(super) fn run(args: &Args, ready_file: Option<&std::path::Path>, is_json: bool) -> anyhow::Result<ExitCode> {
    args.check()?;
    descriptors::raise_limit();
    let (file, directory) =
        args.logins.clone().zip(args.devices.clone()).context("--logins and --devices are needed")?;
    let logins = Arc::new(Logins::load(file)?);
    let report = Arc::new(Report::default());
    let devices = Arc::new(Devices::open(directory, Arc::clone(&logins), Arc::clone(&report))?);
    let files = args.tls_cert.clone().zip(args.tls_key.clone());
    let certificate = files.map(|(chain, key)| ServerCertificate::load(chain, key).map(Arc::new)).transpose()?;
    block_on(async {
        let brokers = if args.broker.is_empty() { vec![devices.find_broker().await?] } else { args.broker.clone() };
        let listeners = args.ports().map(|(port, address)| Ok((port, listen(address)?)));
        let listeners = listeners.collect::<anyhow::Result<Vec<_>>>()?;
        let urls =
            listeners.iter().map(|(port, listener)| Ok(format!("{}://{}", port.scheme(), listener.local_addr()?)));
        let urls = urls.collect::<anyhow::Result<Vec<_>>>()?;
        let metrics = args.metrics.map(listen).transpose()?;
        let metrics_url =
            metrics.as_ref().map(TcpListener::local_addr).transpose()?.map(|at| format!("http://{at}/metrics"));
        let names = Vec::from_iter(brokers.iter().map(|broker| format!("{}:{}", broker.host(), broker.port())));

        tokio::spawn(Arc::clone(&logins).follow_file());
        tokio::spawn(Arc::clone(&devices).keep_renewed());
        certificate.clone().map(|certificate| tokio::spawn(certificate.follow_files()));
        metrics.map(|listener| tokio::spawn(Arc::clone(&report).serve(listener, Arc::clone(&logins))));
        let relay = Arc::new(Relay::new(brokers, devices, Arc::clone(&report)));
        let _gate = Gate { logins, certificate, origins: args.origin.clone(), relay, report }.open(listeners)?;

        print(is_json, &json!({ "urls": urls, "brokers": names, "metrics": metrics_url }), |out| {
            out.lines(urls.iter().map(|url| format!("listening on {url}")))?;
            out.lines(metrics_url.iter().map(|url| format!("metrics at {url}")))?;
            out.line(&format!("relaying to {}", names.join(", ")))
        })?;
        tell_ready(ready_file, &urls)?;
        interrupted().await;
        Ok(ExitCode::SUCCESS)
    })
}

fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = sockets::listen(address).with_context(|| format!("cannot listen on {address}"));
    listener.hint("choose another port; a broker or a Mosquitto on this machine may have this one")
}
