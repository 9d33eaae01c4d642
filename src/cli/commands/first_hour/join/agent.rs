//! `glocal join` for a client (*agent*): saves its connection settings as a *context*, and prints example lines for
//! NATS and MQTT libraries.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use glocal_client::dial::Proxy;
use glocal_core::name::HostPort;
use glocal_devices::{Forms, agent_name};
use glocal_enroll::Applicant;
use glocal_fabric::inspect::date;
use serde_json::json;

use super::{Args, checks, unsaved_proxy_warning, warn};
use crate::shared::connection::context_store::Store;
use crate::shared::connection::forms;
use crate::shared::connection::keys::{BrokerAccess, Keys, Stored, urls};
use crate::shared::connection::retry::patiently;
use crate::shared::machine::installation::quoted;
use crate::shared::terminal::failure::WithHint as _;
use crate::shared::terminal::output;
use crate::shared::terminal::runtime::block_on;

pub(super) fn join(
    applicant: &Applicant,
    id: &str,
    args: &Args,
    forms: &Forms,
    proxy: Option<&Proxy>,
) -> anyhow::Result<ExitCode> {
    let keys = Keys::open()?;
    let turn = keys.turn()?;
    // Another run of the same command may have finished while this one waited for the lock.
    if let Some(stored) = keys.find(id, args.name.as_deref())? {
        return show_again(&stored, args, forms);
    }
    let root = applicant.root_pem();
    if let Some(name) = &args.name {
        keys.check_name(name, &root, &applicant.purpose().name)?;
    }
    let key = keys.key(id)?;
    let (enrolled, access, mut warnings) = block_on(async {
        let enrolled = patiently(|| applicant.enrol(&key)).await?;
        let brokers = patiently(|| enrolled.controller.brokers()).await?;
        let mut access = BrokerAccess { brokers, proxy: proxy.cloned(), fabric_dir: None };
        let warnings = checks::brokers(&mut access, enrolled.chain.controller()).await;
        Ok((enrolled, access, warnings))
    })?;
    let stored = keys.store(id, args.name.as_deref(), &root, &enrolled.chain, &access)?;
    let form_files = write_forms(&stored, forms)?;
    drop(turn);

    warnings.extend(block_on(async { Ok(checks::renewal(&enrolled).await) })?);
    warnings.extend(block_on(async { Ok(checks::session(&access, &root, &enrolled, &key).await) })?);
    if access.brokers.servers.is_empty() {
        warnings.push("no region of this tenant has a broker yet, so commands need --server".to_owned());
    }
    show(&stored, &form_files, args.json, &warnings)
}

/// Shows the result of an earlier join with the same token.
pub(super) fn show_again(stored: &Stored, args: &Args, forms: &Forms) -> anyhow::Result<ExitCode> {
    let saved = Store::open()?.load(&stored.name).and_then(|saved| saved.proxy()).unwrap_or_default();
    let warning = unsaved_proxy_warning(args, saved.as_ref(), &format!("the context '{}'", stored.name), true);
    let form_files = write_forms(stored, forms)?;
    show(stored, &form_files, args.json, warning.as_slice())
}

fn write_forms(stored: &Stored, forms: &Forms) -> anyhow::Result<Vec<PathBuf>> {
    let folder = stored.certificate.parent().unwrap_or(&stored.certificate);
    forms::write(folder, forms).hint("the client has joined; run the same command again to write these files")
}

fn show(stored: &Stored, form_files: &[PathBuf], json: bool, warnings: &[String]) -> anyhow::Result<ExitCode> {
    let name = stored.chain.name();
    let nats = urls(&stored.brokers.nats);
    let document = json!({
        "context": stored.name,
        "tenant": name.tenant.as_str(),
        "region": name.region.as_ref().map(ToString::to_string),
        "agent": name.agent.as_ref().map(ToString::to_string),
        "expires": date(name.not_after),
        "root": stored.root,
        "cert": stored.certificate,
        "key": stored.key,
        "form_files": form_files,
        "servers": urls(&stored.brokers.servers),
        "nats": nats,
        "mqtt": stored.brokers.mqtt.iter().map(|address| format!("mqtts://{address}")).collect::<Vec<_>>(),
        "proxy": stored.proxy.proxy,
        "warnings": warnings,
    });
    let code = output::print(json, &document, |out| {
        out.line(&format!(
            "Joined as {}, with the context '{}'. Try 'glocal whoami', 'glocal sub' or 'glocal pub'.",
            agent_name(&stored.chain),
            stored.name
        ))?;
        if let Some(file) = &stored.proxy.proxy_password_file {
            out.line(&format!("The proxy's password is in {}.", quoted(file)))?;
        }
        for file in form_files {
            out.line(&format!("Also saved: {}", quoted(file)))?;
        }
        if let Some(url) = nats.first() {
            out.line(&nats_lines(stored, url))?;
        }
        if let Some(address) = stored.brokers.mqtt.iter().find_map(|address| HostPort::parse(address).ok()) {
            out.line(&mqtt_lines(stored, &address))?;
        }
        out.line(&format!(
            "\nThe certificate lasts until {}. Commands renew it by themselves.\n\
             For other programs, run 'glocal renew' daily, or keep 'glocal renew --watch' running.",
            date(name.not_after)
        ))
    })?;
    warn(warnings);
    Ok(code)
}

/// Returns a path as a JSON string, which is also a valid string literal in Python, JavaScript and Go.
fn literal(path: &Path) -> String {
    json!(path.display().to_string()).to_string()
}

fn nats_lines(stored: &Stored, url: &str) -> String {
    let [root, cert, key] = [&stored.root, &stored.certificate, &stored.key].map(|path| literal(path));
    let [root_word, cert_word, key_word] = [&stored.root, &stored.certificate, &stored.key].map(|path| quoted(path));
    let url_word = quoted(Path::new(url));
    // For an IP address, nats.js would verify the certificate against 'localhost' unless the host is given.
    let address = url.split_once("://").and_then(|(_, address)| address.parse::<std::net::SocketAddr>().ok());
    let host = address.map(|address| format!(", host: \"{}\"", address.ip())).unwrap_or_default();
    let url = json!(url);
    let folder = literal(stored.certificate.parent().unwrap_or(&stored.certificate));
    format!(
        "\nThe nats command:\n  export NATS_URL={url_word} NATS_CA={root_word}\n  export NATS_CERT={cert_word} NATS_KEY={key_word}\n\
         Python:\n  tls = ssl.create_default_context(cafile={root})\n  tls.load_cert_chain({cert}, {key})\n  nc = await nats.connect({url}, tls=tls)\n  \
         # The connection closes at the end of its certificate. Then run these lines again.\n\
         Node.js:\n  const tls = {{ caFile: {root}, certFile: {cert}, keyFile: {key}{host} }};\n  const nc = await connect({{ servers: {url}, tls, maxReconnectAttempts: -1, ignoreAuthErrorAbort: true }});\n\
         Go:\n  nc, err := nats.Connect({url}, nats.RootCAs({root}), nats.ClientCert({cert}, {key}))\n\
         Java, with GlocalTls.java from the manual's examples:\n  SSLContext tls = GlocalTls.context(Path.of({folder}));\n  \
         Connection nc = Nats.connect(Options.builder().server({url}).sslContext(tls).maxReconnects(-1).build());"
    )
}

fn mqtt_lines(stored: &Stored, address: &HostPort) -> String {
    let [root, cert, key] = [&stored.root, &stored.certificate, &stored.key].map(|path| literal(path));
    let [root_word, cert_word, key_word] = [&stored.root, &stored.certificate, &stored.key].map(|path| quoted(path));
    let host_word = quoted(Path::new(address.host()));
    let host = json!(address.host());
    let port = address.port();
    format!(
        "\nMQTT with mosquitto_pub and mosquitto_sub:\n  \
         -h {host_word} -p {port} --cafile {root_word} --cert {cert_word} --key {key_word}\n\
         MQTT with paho:\n  tls = ssl.create_default_context(cafile={root})\n  client.tls_set_context(tls)\n  \
         client.on_pre_connect = lambda *_: tls.load_cert_chain({cert}, {key})  # needs paho 2\n  \
         client.connect({host}, {port})"
    )
}
