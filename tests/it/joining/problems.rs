//! `glocal status --check` fails if allowed work is refused, and for nothing that a stranger or a greedy client does.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};

use super::machine::{Hub, Machine};
use super::sites::{native_address, said, says, soon_says};
use crate::support::eventually_blocking;

/// Returns level, reason and clients of each problem that names clients.
fn of_clients(hub: &Hub) -> Value {
    let status = hub.broker.ask("status");
    let problems =
        status["problems"].as_array().into_iter().flatten().filter(|problem| problem["clients"] != json!([]));
    problems.map(|problem| json!([problem["level"], problem["reason"], problem["clients"]])).collect()
}

#[track_caller]
fn await_problems(hub: &Hub, expected: &Value) {
    eventually_blocking(&format!("the problems {expected}"), || (of_clients(hub) == *expected).then_some(()));
}

/// Makes a handshake with a certificate and a key that need not belong together. Returns the broker's alert.
fn alert_for(hub: &Hub, chain: &Path, key: &Path) -> Option<rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let certificates = |file: &Path| CertificateDer::pem_file_iter(file).unwrap().map(Result::unwrap);
    let key = provider.key_provider.load_private_key(PrivateKeyDer::from_pem_file(key).unwrap()).unwrap();
    let identity = SingleCertAndKey::from(CertifiedKey::new(certificates(chain).collect(), key));
    let builder =
        rustls::ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let builder = builder.unwrap().dangerous().with_custom_certificate_verifier(Arc::new(AnyServer(provider)));
    let mut config = builder.with_client_cert_resolver(Arc::new(identity));
    config.alpn_protocols = vec![b"glocal/1".to_vec()];
    let mut tls = rustls::ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let mut socket = std::net::TcpStream::connect(native_address(&hub.machine).trim_start_matches("tls://")).unwrap();
    let error = std::io::Read::read(&mut rustls::Stream::new(&mut tls, &mut socket), &mut [0]).err()?;
    error.get_ref()?.downcast_ref().cloned()
}

/// The broker's certificate is from a later day than this process has.
#[derive(Debug)]
struct AnyServer(Arc<rustls::crypto::CryptoProvider>);

impl rustls::client::danger::ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &rustls_pki_types::ServerName<'_>,
        _: &[u8],
        _: rustls_pki_types::UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.0.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[test]
fn an_ended_certificate_is_critical_only_with_its_key_and_until_it_is_renewed_or_revoked() {
    needs!("curl", "faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    let [press, drill, thief] = ["press", "drill", "thief"].map(|name| {
        let machine = hub.joined_agent(name);
        for file in ["agent.pem", "agent.key"] {
            std::fs::copy(machine.path(&format!("config/keys/{name}/{file}")), machine.path(file)).unwrap();
        }
        machine
    });
    said(hq, "revoke --agent acme/hq/thief", 0);
    hub.move_clock(70);
    eventually_blocking("the broker's renewal", || hub.broker.ask("status")["certificate"].is_null().then_some(()));
    hub.move_clock(93);
    let dial =
        |holder: &Machine, key_of: &Machine| alert_for(&hub, &holder.path("agent.pem"), &key_of.path("agent.key"));
    let expired = Some(rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired));

    assert_eq!(dial(&thief, &thief), expired);
    assert_eq!(dial(&press, &thief), Some(rustls::Error::AlertReceived(rustls::AlertDescription::DecryptError)));
    assert_eq!(of_clients(&hub), json!([]), "a revoked key, and a certificate without its key");
    eventually_blocking("a check that passes", || {
        hq.command(&["status", "--check"]).output().unwrap().status.success().then_some(())
    });

    assert_eq!([dial(&press, &press), dial(&drill, &drill)], [expired.clone(), expired.clone()]);
    assert_eq!(of_clients(&hub), json!([["critical", "certificates-ended", ["hq/drill", "hq/press"]]]));
    says(
        hq,
        "status --check",
        1,
        "critical: certificates of acme have ended, so these clients are refused: hq/drill, hq/press;",
    );
    hub.broker.page_shows("Certificates have ended: 2 clients of acme");
    assert_eq!(hub.broker.metric("glocal_problems", &[r#"kind="clients""#, r#"level="critical""#]), 1);

    press.set_day(93);
    soon_says(&press, "whoami --json", r#""agent":"press""#);
    assert_eq!(dial(&press, &press), expired, "a copy of the old certificate keeps dialling");
    assert_eq!(of_clients(&hub), json!([["critical", "certificates-ended", ["hq/drill"]]]));
    said(hq, "revoke --agent acme/hq/drill", 0);
    await_problems(&hub, &json!([]));
    said(hq, "status --check", 0);

    // The renewed certificate has not begun for a broker whose clock is behind.
    let renewed = |file: &str| press.path(&format!("config/keys/press/{file}"));
    hq.set_day(92);
    assert_eq!(alert_for(&hub, &renewed("agent.pem"), &renewed("agent.key")), expired);
    assert_eq!(of_clients(&hub), json!([["critical", "certificates-early", ["hq/press"]]]));
    hq.set_day(93);
    await_problems(&hub, &json!([]));
}

#[test]
fn a_clients_own_limit_is_a_warning_and_a_full_quota_is_critical_while_it_lasts() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let (hq, press) = (&hub.machine, hub.joined_agent("press"));
    let plan = hq.path("state/fabric/plan.toml");
    let limited =
        std::fs::read_to_string(&plan).unwrap().replace("id = \"acme\"\n", "id = \"acme\"\nstream_bytes = 100000\n");
    std::fs::write(&plan, limited).unwrap();
    said(hq, "fabric apply --yes", 0);
    said(hq, "kv create config --max-bytes 1000", 0);
    said(hq, "stream create readings", 0);
    said(hq, "stream create files", 0);
    let succeeds = |mut command: Command| command.output().unwrap().status.success();

    let keys = (0..).map(|number| format!("key-{number}"));
    for key in keys.take_while(|key| succeeds(press.command(&["kv", "put", "config", key, &"x".repeat(200)]))) {
        succeeds(press.command(&["kv", "delete", "config", &key]));
    }
    said(&press, "pub T.beta.live.orders x --ack", 1);
    assert_eq!(of_clients(&hub), json!([["warning", "stream-full", ["hq/press"]]]));
    says(hq, "status --check", 0, "See 'glocal kv compact config'.");

    let file = "x".repeat(20_000);
    while succeeds(hq.command(&["stream", "put", "files", &file])) {}
    assert!(!succeeds(press.command(&["stream", "put", "readings", &file])));
    says(hq, "status --check", 1, "1 broker: 0 ok, 1 critical\ncritical: the home of acme refuses messages of ");
    says(hq, "status", 0, "critical: the home of acme refuses messages of files, for hq/admin.");
    says(hq, "status", 0, "critical: the home of acme refuses messages of readings, for hq/press.");
    said(hq, "stream purge files --yes", 0);
    says(hq, "status --check", 0, "warning: the home of acme has lately refused messages of readings");
}
