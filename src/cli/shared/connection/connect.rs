//! Connection flags of all commands that connect to a broker. A flag overrides its environment variable, which
//! overrides the saved context.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;

use glocal_client::{Address, Client, ConnectError, ConnectOptions, Event, PemSource, ServerError};
use glocal_core::deny::Deny;
use glocal_core::text::shell_word;
use glocal_enroll::with_proxy;
use tokio::sync::broadcast::error::RecvError;

use super::context_store::{self, Store, new_options, saved_options};
use super::{spare, used_context};
use crate::shared::machine::state_dir::sudo_or;
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::output::{complain, escape};
use crate::shared::terminal::units::seconds;

/// Connection flags.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectArgs {
    /// Broker address: host:port, tls://host:port or quic://host:port; repeat or use commas for more.
    #[arg(short, long, env = "GLOCAL_SERVER", value_delimiter = ',', value_name = "ADDRESS")]
    server: Vec<Address>,
    /// Root certificate of the fabric (PEM).
    #[arg(long, env = "GLOCAL_ROOT", value_name = "FILE")]
    root: Option<PathBuf>,
    /// Certificate chain of the client (PEM).
    #[arg(long, env = "GLOCAL_CERT", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the client (PEM).
    #[arg(long, env = "GLOCAL_KEY", hide_env_values = true, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Context saved by 'glocal context add'; the current one by default.
    #[arg(long, env = "GLOCAL_CONTEXT", value_name = "NAME", value_parser = context_store::name)]
    context: Option<String>,
    /// Accepts only the broker with this name, `<region>/<name>`.
    #[arg(long, value_name = "BROKER")]
    node: Option<String>,
    /// Maximum time to connect, such as 500ms; a number alone means seconds.
    #[arg(long, value_name = "DURATION", default_value = "10", value_parser = seconds)]
    connect_timeout: Duration,
}

/// Returns true if `written` parses to the address `shown`, for example because it only omits the scheme.
fn is_same_address(written: &OsStr, shown: &OsStr) -> bool {
    let address = written.to_str().and_then(|text| text.parse::<Address>().ok());
    address.is_some_and(|address| *address.to_string() == *shown)
}

impl ConnectArgs {
    /// Returns true if a flag or the environment selects a client, instead of the current context.
    pub(crate) const fn names_agent(&self) -> bool {
        self.context.is_some() || self.cert.is_some()
    }

    /// Returns true if a flag or the environment names a broker's address.
    pub(crate) const fn names_server(&self) -> bool {
        !self.server.is_empty()
    }

    /// Returns true if `--context` names a context, and `GLOCAL_CONTEXT` does not name the same one.
    pub(crate) fn has_context_flag(&self) -> bool {
        self.context.is_some() && self.context != std::env::var("GLOCAL_CONTEXT").ok()
    }

    /// Returns the flags that another command needs for the same connection, each preceded by a space. Flags whose
    /// values are already set in the environment are omitted.
    pub(crate) fn flags(&self) -> String {
        let servers: Vec<_> = self.server.iter().map(ToString::to_string).collect();
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.clone().into_os_string());
        let given = [
            ("context", self.context.clone().map(OsString::from)),
            ("server", self.names_server().then(|| servers.join(",").into())),
            ("node", self.node.clone().map(OsString::from)),
            ("root", path(&self.root)),
            ("cert", path(&self.cert)),
            ("key", path(&self.key)),
        ];
        let mut flags = String::new();
        for (name, value) in given {
            let Some(value) = value else { continue };
            let variable = std::env::var_os(format!("GLOCAL_{}", name.to_uppercase()));
            let is_in_environment = variable.is_some_and(|set| set == value || is_same_address(&set, &value));
            if !is_in_environment {
                flags = format!("{flags} --{name} {}", shell_word(value.as_encoded_bytes()));
            }
        }
        flags
    }

    /// Combines flags, environment and context.
    pub(crate) fn options(&self) -> anyhow::Result<ConnectOptions> {
        self.over(self.base(!self.server.is_empty() && self.root.is_some())?)
    }

    /// Like [`Self::options`], but does not require a broker address.
    pub(crate) fn credentials(&self) -> anyhow::Result<ConnectOptions> {
        self.apply(self.base(self.cert.is_some() && self.root.is_some())?)
    }

    /// Returns the options of the context. `complete` is true if the flags are sufficient.
    fn base(&self, complete: bool) -> anyhow::Result<Option<ConnectOptions>> {
        if self.key.as_deref().and_then(|key| key.to_str()).is_some_and(glocal_core::access::pem::looks_like_key) {
            return Err(usage(
                "--key or GLOCAL_KEY holds a key instead of a path",
                "save the key in a file, and pass that file's path",
            ));
        }
        let store = Store::open();
        // The current context is only a default. It is not read if the flags are sufficient.
        let name = match (&self.context, &store) {
            (Some(name), _) => Some(name.clone()),
            (None, Ok(store)) if !complete => store.current()?,
            (None, _) => None,
        };
        let Some(name) = name else { return Ok(None) };
        let saved = store?.load(&name)?;
        if self.cert.is_none() {
            used_context::record(&name, self.has_context_flag());
        }
        saved_options(&name, saved).map(Some)
    }

    /// Like `apply`, but fails if neither the flags nor `base` give a broker address.
    fn over(&self, base: Option<ConnectOptions>) -> anyhow::Result<ConnectOptions> {
        if self.server.is_empty() && base.as_ref().is_none_or(|base| base.addresses.is_empty()) {
            return Err(usage(
                "no broker address is given",
                sudo_or(
                    "run 'glocal init' or 'glocal join'; or pass --server, set GLOCAL_SERVER, or save one with 'glocal context add NAME … --use'",
                ),
            ));
        }
        self.apply(base)
    }

    /// Overrides the context's options in `base` with the flags.
    fn apply(&self, base: Option<ConnectOptions>) -> anyhow::Result<ConnectOptions> {
        let mut options = match (base, &self.root) {
            (Some(base), None) => base,
            (Some(base), Some(root)) => ConnectOptions { root: PemSource::File(root.clone()), ..base },
            (None, Some(root)) => new_options(Vec::new(), root.clone()),
            (None, None) => {
                return Err(usage("no root certificate is given", "pass --root, set GLOCAL_ROOT, or use a context"));
            }
        };
        if !self.server.is_empty() {
            let proxy = options.addresses.iter().find_map(Address::proxy).cloned();
            options.addresses.clone_from(&self.server);
            options = with_proxy(options, proxy.as_ref());
        }
        if let Some(cert) = &self.cert
            && let Some(key) = &self.key
        {
            options = options.identity(PemSource::File(cert.clone()), PemSource::File(key.clone()));
        }
        if let Some(node) = &self.node {
            options.expected_node = Some(node.clone());
        }
        options.timeouts.connect = self.connect_timeout;
        Ok(spare::select(options, false))
    }

    /// Connects once. With `reconnect`, the client survives a restart of the broker.
    pub(crate) async fn connect(&self, reconnect: bool) -> anyhow::Result<Client> {
        let mut options = self.options()?;
        options.reconnect.enabled = reconnect;
        connect(options).await
    }
}

/// Connects. An error contains a hint for the user.
pub(crate) async fn connect(options: ConnectOptions) -> anyhow::Result<Client> {
    let may_renew_later = options.reconnect.enabled;
    let mut options = super::renewal::with_valid_certificate(spare::select(options, may_renew_later)).await;
    let mut connected = Client::connect(options.clone()).await;
    if connected.as_ref().is_err_and(may_follow_rekey) {
        options = spare::select(options, true);
        if Box::pin(super::renewal::after_rekey(&options)).await {
            connected = Client::connect(options.clone()).await;
        }
    }
    let client = match connected {
        Ok(client) => client,
        Err(error) => return Err(advised(&options, error).await),
    };
    if options.reconnect.enabled {
        // A command can outlive its certificate, so renew it in the background. The tasks stop with the command's
        // runtime.
        tokio::spawn(glocal_enroll::renew_when_refused(options.clone(), client.events()));
        tokio::spawn(super::renewal::keep_renewed(options));
    }
    Ok(client)
}

/// Adds a hint to a connection error, if one applies.
pub(crate) async fn advised(options: &ConnectOptions, error: ConnectError) -> anyhow::Error {
    let specific = advice_on_hosts(options, &error).await.or(advice_on_inspection(options, &error).await);
    let specific = specific.or_else(|| advice_on_names(options, &error)).or_else(|| advice_on_chain(options, &error));
    match specific.or_else(|| advice(&error).map(str::to_owned)) {
        Some(text) => with_hint(error.into(), text),
        None => error.into(),
    }
}

/// Returns true if the error could be caused by a rekey that the client has missed.
pub(crate) fn may_follow_rekey(error: &ConnectError) -> bool {
    each_error(error).iter().any(|error| {
        let is_refused = matches!(error, ConnectError::RefusedCertificate { .. }) && !error.is_revoked();
        is_refused || matches!(error, ConnectError::Server { source: ServerError::Certificate(_), .. })
    })
}

/// Returns the error of each address.
fn each_error(error: &ConnectError) -> &[ConnectError] {
    match error {
        ConnectError::Exhausted(errors) => errors.as_slice(),
        one => std::slice::from_ref(one),
    }
}

/// Returns a hint if a refused client certificate has a malformed subject. If a tenant's own CA has issued the
/// certificate, the broker's TLS alert only reports it as untrusted.
fn advice_on_names(options: &ConnectOptions, error: &ConnectError) -> Option<String> {
    if !each_error(error).iter().any(|error| matches!(error, ConnectError::RefusedCertificate { .. })) {
        return None;
    }
    let chain = options.identity.as_ref()?.chain().ok()?;
    let reason = glocal_core::access::identity::leaf_name(chain.first()?).err()?;
    Some(format!(
        "no broker accepts this certificate, whoever has issued it: {} ({}); have it issued again with the \
         subject 'O=<tenant>, OU=<region>, CN=<client name>'",
        reason.template(),
        reason.code()
    ))
}

/// Returns a hint if a refused client certificate was sent without its region's CA. A certificate from a tenant's own
/// CA needs no chain.
fn advice_on_chain(options: &ConnectOptions, error: &ConnectError) -> Option<String> {
    if !each_error(error).iter().any(|error| matches!(error, ConnectError::RefusedCertificate { .. })) {
        return None;
    }
    let chain = glocal_enroll::Chain::of(options).ok()?;
    let [leaf] = <[_; 1]>::try_from(chain.certificates()).ok()?;
    let region = chain.name().region.as_ref()?;
    let issuer = glocal_fabric::inspect::inspect(&leaf).ok()?.issuer;
    if !issuer.iter().any(|attribute| attribute.value == format!("{region} CA")) {
        return None;
    }
    let source = match chain.controller() {
        Some(controller) => format!("which is in {}/cacerts", glocal_pki::controller::url(&controller, region)),
        None => format!("regions/{region}/ca.pem in the fabric's directory"),
    };
    let file = &options.identity.as_ref()?.certificate;
    Some(format!("{file} has the certificate without its CA; append the CA of region '{region}', {source}"))
}

/// Returns a hint that lists the hosts in the broker's certificate, if the dialled host is not among them.
async fn advice_on_hosts(options: &ConnectOptions, error: &ConnectError) -> Option<String> {
    let address = each_error(error).iter().find_map(|error| match error {
        ConnectError::Server { address, source: ServerError::Host(_) } => Some(address),
        _ => None,
    })?;
    let certificate = Box::pin(options.certificate_for_other_hosts(address)).await?;
    let names = glocal_fabric::inspect::inspect(&certificate).ok()?.names;
    let hosts: Vec<&str> =
        names.iter().filter_map(|name| name.strip_prefix("DNS:").or(name.strip_prefix("IP:"))).collect();
    let hosts = if hosts.is_empty() { "no host".to_owned() } else { hosts.join(", ") };
    Some(format!(
        "the broker's certificate is for {hosts}; dial one of its hosts, or add \"{}\" to the broker's hosts in the plan",
        address.host()
    ))
}

/// Returns a hint that names the issuer of a server certificate from outside any fabric, such as that of a proxy that
/// inspects TLS.
async fn advice_on_inspection(options: &ConnectOptions, error: &ConnectError) -> Option<String> {
    let address = each_error(error).iter().find_map(|error| match error {
        ConnectError::Server { address, source: ServerError::Certificate(_) } => Some(address),
        _ => None,
    })?;
    Some(Box::pin(options.foreign_certificate(address)).await?.to_string())
}

/// Returns the general hint for this kind of error, if there is one.
pub(crate) fn advice(error: &ConnectError) -> Option<&'static str> {
    Some(match error {
        _ if error.obstacle().is_some() => {
            "'glocal context show' names the proxy, its password file, and the hosts that are dialled without it"
        }
        ConnectError::Unreachable { .. } | ConnectError::Timeout { .. } => {
            "check that the broker is running, that the port is right, and that no firewall blocks it; 'glocal status' on \
             its machine shows its state"
        }
        ConnectError::Resolve { .. } => "check the host name",
        ConnectError::ReadFile { .. } | ConnectError::Pem { .. } => {
            "check the path in the flag, the environment or 'glocal context show'"
        }
        ConnectError::KeyMismatch { .. } => "use the private key that belongs to the certificate",
        ConnectError::Server { source: ServerError::Host(_), .. } => {
            "dial one of the broker's hosts in the plan, or add this host to them"
        }
        ConnectError::Server { source: ServerError::OtherBroker { .. }, .. } => "check --server and --node",
        ConnectError::Server { .. } => {
            "check --server and --root: the address may belong to another fabric, or not \
         to a broker"
        }
        _ if error.is_revoked() => {
            "ask the operator for a new token or certificate; 'glocal pki verify --explain --bundle FILE' shows the revocation if \
             FILE is the broker's bundle"
        }
        ConnectError::RefusedCertificate { .. } => {
            "the broker's log has the reason, and it may not serve this tenant; 'glocal pki verify --explain' checks a certificate with a \
             broker's bundle"
        }
        ConnectError::Refused { code, .. } if [Deny::Limit, Deny::Memory].iter().any(|full| full.code() == code) => {
            "this broker has no capacity for another session of the tenant; use another one with --server, or run \
             'glocal sessions' on its machine"
        }
        ConnectError::RefusedProtocol { .. } => {
            "this port does not speak glocal/1; clients dial broker_port, or with quic:// quic_port, which is usually one higher"
        }
        ConnectError::Exhausted(errors) => return errors.first().and_then(advice),
        _ => return None,
    })
}

/// Prints a warning if all users of this machine can read a key.
pub(crate) fn warn_about_open_key(path: &Path) {
    use std::os::unix::fs::PermissionsExt as _;
    let Ok(metadata) = std::fs::metadata(path) else { return };
    if glocal_core::access::pem::is_world_accessible(metadata.permissions().mode()) {
        complain("warning", &format!("key '{}' can be read by other users (run chmod 600)", path.display()));
    }
}

/// Prints the events of a long-lived connection on standard error until the client is closed.
pub(crate) async fn narrate(client: Client) {
    let mut events = client.events();
    drop(client);
    loop {
        match events.recv().await {
            Ok(Event::Disconnected { reason }) => complain("warning", &format!("disconnected: {reason}")),
            Ok(Event::Refused { reason }) => complain("warning", &format!("{reason}; trying again")),
            Ok(Event::Connected { node }) => complain("note", &format!("connected to {node}")),
            Ok(Event::Goodbye { text, .. }) => complain("warning", &format!("the broker ends the session: {text}")),
            Ok(Event::SlowConsumer { filter, dropped }) => {
                let filter = escape(filter.as_bytes());
                complain("warning", &format!("too slow for '{filter}': {dropped} messages dropped"));
            }
            Ok(Event::Unacknowledged { count }) => {
                complain("warning", &format!("{count} messages were sent and never acknowledged"));
            }
            Ok(Event::Denied(denied)) => complain("warning", &denied.to_string()),
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::connection::context_store::Saved;

    fn saved(key: Option<PathBuf>) -> Saved {
        let root = "/saved/root".into();
        let cert = Some("/saved/cert".into());
        Saved { server: vec!["tls://saved:1".into()], root, cert, key, ..Saved::default() }
    }

    #[test]
    fn flags_beat_the_context_one_by_one() {
        let base = || saved_options("dev", saved(Some("/saved/key".into()))).unwrap();
        let timeout = Duration::from_secs(10);
        let flags = ConnectArgs { root: Some("/flag/root".into()), connect_timeout: timeout, ..ConnectArgs::default() };
        let expected = ConnectOptions { root: PemSource::File("/flag/root".into()), ..base() };
        assert_eq!(format!("{:?}", flags.over(Some(base())).unwrap()), format!("{expected:?}"));
    }

    #[test]
    fn missing_options_are_named() {
        let flags = ConnectArgs::default();
        assert!(flags.over(None).unwrap_err().to_string().contains("broker"));
        let flags = ConnectArgs { server: vec!["h:1".parse().unwrap()], ..flags };
        assert!(flags.over(None).unwrap_err().to_string().contains("root"));
    }

    #[test]
    fn a_context_with_half_an_identity_is_refused() {
        assert!(saved_options("dev", saved(None)).unwrap_err().to_string().contains("belong together"));
    }

    #[test]
    fn the_hint_for_a_revoked_certificate_names_the_bundle() {
        let reason = "it is revoked".to_owned();
        let error = ConnectError::RefusedCertificate { address: "h:1".parse().unwrap(), reason };
        assert!(advice(&error).unwrap().contains("--bundle"));
    }
}
