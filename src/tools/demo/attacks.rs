//! The attacks that `glocal demo` tries: those of the threat model that work on a single machine. The numbers are those
//! of the model's catalogue.
//!
//! Each attack must be refused for the expected reason. Any other failure of an attempt is a failed step.

use anyhow::Context as _;
use bytes::BytesMut;
use glocal_client::{Headers, Identity, PemSource, Publish, Scheme};
use glocal_core::deny::Deny;
use glocal_core::name::Class;
use glocal_fabric::testing::{Forge, Forged, Oddity};
use glocal_node::trust::tls::{ALPN_BRIDGE, ALPN_NATIVE};
use glocal_wire::control::{BridgeHello, Control, PROTOCOL_VERSION, Ping, Presence, Subscribe};
use glocal_wire::data::{DataHead, DataKind};
use rustls::AlertDescription;

use super::brokers::Brokers;
use super::cast::DemoClients;
use super::plan::{ALICE, ANNA, BERTA, BOB, Fabric, GLOBAL, OPERATOR, REGION_A, REGION_B, SUPERUSER, label, tenant};
use super::raw::{self, End};
use super::story::Transcript;
use super::traffic::{and_not_delivered, expect, refused, refused_publish, refused_subscribe};

/// Metric of refused certificates.
const REFUSED: &str = "glocal_handshakes_refused";

/// Context of all attacks.
struct Field<'a> {
    brokers: &'a Brokers,
    fabric: &'a Fabric,
    cast: &'a DemoClients,
    /// Stolen CA of region-a.
    ca_a: Forge,
    /// Stolen CA of region-b.
    ca_b: Forge,
}

/// Tries all attacks.
pub(super) async fn run(
    story: &mut Transcript,
    brokers: &Brokers,
    fabric: &Fabric,
    cast: &DemoClients,
) -> anyhow::Result<()> {
    let ca = |region| anyhow::Ok(Forge::open(&fabric.out, &label(region)?)?);
    let field = Field { brokers, fabric, cast, ca_a: ca("region-a")?, ca_b: ca("region-b")? };
    story.section("Attacks: composite destinations (1, 2), a tenant inside the message (8)")?;
    field.names(story).await?;
    story.section("Attacks: a client that claims to be a bridge (3)")?;
    field.bridges(story).await?;
    story.section("Attacks: no certificate (7), odd certificates (9)")?;
    field.without_certificate(story).await?;
    field.odd(story).await?;
    story.section("Attacks: a stolen region CA issues forbidden certificates (11), a decoy in the chain (19)")?;
    field.stolen_ca(story).await?;
    story.highlight("forged certificates, a stolen CA and a client that poses as a broker gain nothing")
}

/// Makes the bytes for a session: a `Hello`, the given frames and a `Ping`.
fn after_hello(name: &str, frames: impl FnOnce(&mut BytesMut) -> anyhow::Result<()>) -> anyhow::Result<BytesMut> {
    let mut sent = raw::frames(&[raw::hello(name)])?;
    frames(&mut sent)?;
    sent.extend_from_slice(&raw::frames(&[Ping { token: 1 }.into()])?);
    Ok(sent)
}

fn relay_frame(out: &mut BytesMut) -> anyhow::Result<()> {
    let head = DataHead { hops: 1, ..DataHead::new(DataKind::Relay, Some(Class::Live)) };
    head.encode_into(out, &[], b"demo.hello", b"", b"", b"as if I were a broker")?;
    Ok(())
}

fn presence_frame(out: &mut BytesMut) -> anyhow::Result<()> {
    Control::from(Presence { origin: 1, incarnation: 1, seq: 1, present: true }).encode_into(out)?;
    Ok(())
}

fn bridge_hello() -> Control {
    let body = BridgeHello {
        versions: vec![PROTOCOL_VERSION],
        features: 0,
        fabric: "demo".to_owned(),
        node: REGION_A.to_owned(),
        incarnation: u64::MAX,
        edge: "edge-a".to_owned(),
        dial: 1,
        max_payload: 1 << 20,
        tenant_id_form: 0,
        bundle_epoch: 1,
        bundle_version: 1,
    };
    body.into()
}

impl Field<'_> {
    /// Tries subjects and headers that name another tenant.
    async fn names(&self, story: &mut Transcript) -> anyhow::Result<()> {
        let alice = self.cast.player(ALICE)?;
        let composite = "T.tenantA.live.demo.x,T.tenantB.live.demo.y";
        let written = refused_publish(self.brokers, alice, composite, "composite-destination").await;
        story.attack(&format!(" 1 publish '{composite}'"), &and_not_delivered(self.cast, written).await)?;
        let read = refused_subscribe(self.brokers, alice, composite, "composite-destination").await;
        story.attack(&format!(" 2 subscribe '{composite}'"), &read)?;
        let inside = self.tenant_inside().await;
        story.attack(" 8 header 'cresco_tenant: tenantB', body {\"tenant\":\"tenantB\"}", &inside)?;
        let reply = "T.tenantB.live.demo.reply".to_owned();
        let publish = Publish { ack: true, reply: Some(reply), ..Publish::new("demo.hello", "answer there") };
        let answered = refused(self.brokers, alice, publish, "cross-tenant").await;
        story.attack(" 8 reply subject 'T.tenantB.live.demo.reply'", &and_not_delivered(self.cast, answered).await)
    }

    /// Checks that a tenant name in headers or payload has no effect.
    async fn tenant_inside(&self) -> anyhow::Result<String> {
        let mut headers = Headers::default();
        let text = r#"{"tenant":"tenantB"}"#;
        headers.add("cresco_tenant", "tenantB")?;
        let publish = Publish { headers, ..Publish::new("demo.hello", text) };
        self.cast.player(ALICE)?.publish(publish).await?;
        let message = self.cast.player(ANNA)?.receive().await?;
        expect(&message, "demo.hello", text, ALICE)?;
        anyhow::ensure!(message.headers().value("cresco_tenant") == Some("tenantB"), "the header was changed");
        self.cast.received_nothing(BOB, BERTA).await?;
        self.cast.received_nothing(BERTA, BOB).await?;
        Ok("ignored: anna of tenantA received it unchanged, bob and berta of tenantB received nothing".to_owned())
    }

    /// Tries to act as a bridge with a client certificate.
    async fn bridges(&self, story: &mut Transcript) -> anyhow::Result<()> {
        let alice = || {
            let (certificate, key) = self.fabric.identity(ALICE);
            Some(Identity { certificate: PemSource::File(certificate), key: PemSource::File(key) })
        };
        let hello = raw::frames(&[bridge_hello()])?;
        let uid = &self.cast.player(ALICE)?.client.whoami().uid;
        let end =
            raw::dial(self.fabric, Scheme::Quic, self.brokers.ready(GLOBAL)?.bridge, ALPN_BRIDGE, alice(), &hello)
                .await;
        let refused = self.handshake(GLOBAL, uid, end, Deny::ClientOnBridgePort).await;
        story.attack(" 3 alice's certificate on the bridge port, ALPN glocal-bridge/1", &refused)?;
        let client_port = self.brokers.ready(REGION_A)?.native_tcp;
        let refused = match raw::dial(self.fabric, Scheme::Tls, client_port, ALPN_BRIDGE, alice(), &hello).await? {
            End::Handshake { alert: alert @ AlertDescription::NoApplicationProtocol, .. } => {
                Ok(format!("no handshake: {}", alert_text(alert)))
            }
            other => Err(unexpected(other)),
        };
        story.attack(" 3 ALPN glocal-bridge/1 on the client port", &refused)?;
        for (what, sent) in [
            ("BridgeHello instead of a hello", hello),
            ("a RELAY data frame after the hello", after_hello("demo", relay_frame)?),
            ("a Presence record after the hello", after_hello("demo", presence_frame)?),
        ] {
            story.attack(&format!(" 3 {what} on the client port"), &self.protocol_error(alice(), &sent).await)?;
        }
        let sent = after_hello("role=node; tenant=cresco-system", |_| Ok(()))?;
        let end = raw::dial(self.fabric, Scheme::Tls, client_port, ALPN_NATIVE, alice(), &sent).await;
        story.attack(
            " 3 a hello that says role=node, tenant=cresco-system",
            &still_tenant(end, "tenantA", Some("alice")),
        )
    }

    /// Sends broker-only frames to a client port. The broker must close the session, count the error and route nothing.
    async fn protocol_error(&self, alice: Option<Identity>, sent: &[u8]) -> anyhow::Result<String> {
        let before = self.brokers.metric(REGION_A, "glocal_protocol_errors", "").await?;
        let at = self.brokers.ready(REGION_A)?.native_tcp;
        match raw::dial(self.fabric, Scheme::Tls, at, ALPN_NATIVE, alice, sent).await? {
            End::Refused { code, text } if code == "unexpected-frame" => {
                self.brokers.metric_above(REGION_A, "glocal_protocol_errors", "", before).await?;
                let line = format!("DENY connection : {text} [{code}]");
                and_not_delivered(self.cast, Ok(line)).await
            }
            other => Err(unexpected(other)),
        }
    }

    async fn without_certificate(&self, story: &mut Transcript) -> anyhow::Result<()> {
        let hello = after_hello(SUPERUSER, |_| Ok(()))?;
        let ready = self.brokers.ready(REGION_A)?;
        let failed = "glocal_handshakes_failed";
        for (what, scheme, at, alpn) in [
            ("TLS/TCP", Scheme::Tls, ready.native_tcp, ALPN_NATIVE),
            ("QUIC", Scheme::Quic, ready.native_quic, ALPN_NATIVE),
            ("QUIC on the bridge port", Scheme::Quic, ready.bridge, ALPN_BRIDGE),
        ] {
            let refused = async {
                let before = self.brokers.metric(REGION_A, failed, "").await?;
                let end = raw::dial(self.fabric, scheme, at, alpn, None, &hello).await?;
                let End::Handshake { deny: Some(Deny::NoCertificate), alert } = end else {
                    return Err(unexpected(end));
                };
                self.brokers.metric_above(REGION_A, failed, "", before).await?;
                Ok(deny_text(Deny::NoCertificate, alert))
            };
            story.attack(&format!(" 7 no certificate, name '{SUPERUSER}', over {what}"), &refused.await)?;
        }
        Ok(())
    }

    /// Tries certificates with a missing, ambiguous or malformed tenant.
    async fn odd(&self, story: &mut Transcript) -> anyhow::Result<()> {
        let own = tenant("tenantA")?;
        let mallory = label("mallory")?;
        for (what, oddity, reason) in [
            ("no O", Oddity::NoTenant, Deny::CertNoTenant),
            ("O=tenantA, O=cresco-system", Oddity::TwoTenants, Deny::CertAmbiguousTenant),
            ("O=cresco-system, O=tenantA", Oddity::TwoTenantsSwapped, Deny::CertAmbiguousTenant),
            ("O=tenantA as a BMPString", Oddity::BmpTenant, Deny::CertStringType),
            ("O=tenantA, NUL, x", Oddity::NulInTenant, Deny::CertBadTenant),
        ] {
            let forged = self.ca_a.leaf(&own, &mallory, oddity)?;
            story.attack(&format!(" 9 a certificate with {what}"), &self.client(REGION_A, &forged, reason).await)?;
        }
        let forged = self.ca_a.leaf(&own, &mallory, Oddity::CommaInName)?;
        let sent = after_hello("mallory", |out| {
            let filter = "T.*.>".to_owned();
            let body = Subscribe { sid: 1, filter, queue: None, local_only: false };
            Control::from(body).encode_into(out)?;
            Ok(())
        })?;
        let at = self.brokers.ready(REGION_A)?.native_tcp;
        let end = raw::dial(self.fabric, Scheme::Tls, at, ALPN_NATIVE, raw::forged(&forged), &sent).await;
        let kept = match &end {
            Ok(End::Welcomed { denied, .. }) if denied != &["all-tenants"] => {
                Err(anyhow::anyhow!("ALLOWED: it reads 'T.*.>' (refused: {denied:?})"))
            }
            _ => still_tenant(end, "tenantA", None),
        };
        story.attack(" 9 CN='mallory,O=cresco-system', then subscribe 'T.*.>'", &kept)
    }

    async fn stolen_ca(&self, story: &mut Transcript) -> anyhow::Result<()> {
        let a = label("region-a")?;
        let b = label("region-b")?;
        let mallory = label("mallory")?;
        let own = tenant("tenantA")?;
        for (what, forged) in [
            ("tenantD, which region-b alone may issue", self.ca_a.leaf(&tenant("tenantD")?, &mallory, Oddity::None)?),
            ("the superuser's tenant", self.ca_a.leaf(&tenant(SUPERUSER)?, &mallory, Oddity::None)?),
            ("a client of tenantA in region-b", self.ca_a.leaf_in(&own, &b, &mallory, Oddity::None)?),
        ] {
            let refused = self.client(REGION_A, &forged, Deny::IssuerBinding).await;
            story.attack(&format!("11 region-a's CA signs {what}"), &refused)?;
        }
        let node = self.ca_a.leaf_in(&tenant(OPERATOR)?, &b, &label("broker-b")?, Oddity::NodeName)?;
        let at = self.brokers.ready(GLOBAL)?.bridge;
        let hello = raw::frames(&[bridge_hello()])?;
        let end = raw::dial(self.fabric, Scheme::Quic, at, ALPN_BRIDGE, raw::forged(&node), &hello).await;
        let refused = self.handshake(GLOBAL, &uid(&node), end, Deny::IssuerBinding).await;
        story.attack(&format!("11 region-a's CA signs the broker {REGION_B}"), &refused)?;
        for (what, forged, node) in [
            (
                "region-b's CA signs for region-a, with region-a's CA beside it",
                self.ca_b.decoy(&self.ca_a, &own, &mallory)?,
                REGION_A,
            ),
            (
                "region-a's CA signs tenantD, with region-b's CA beside it",
                self.ca_a.decoy(&self.ca_b, &tenant("tenantD")?, &mallory)?,
                REGION_B,
            ),
        ] {
            let refused = self.client(node, &forged, Deny::IssuerBinding).await;
            story.attack(&format!("19 {what}"), &refused)?;
        }
        let foreign = Forge::foreign(&label("demo")?, &a)?.leaf(&own, &mallory, Oddity::None)?;
        let refused = self.client(REGION_A, &foreign, Deny::CertUntrusted).await;
        story.attack("11 a CA of another fabric with the same names signs tenantA", &refused)
    }

    /// Connects with a forged certificate over QUIC and over TLS/TCP. The broker must refuse both handshakes and count
    /// both with this reason.
    async fn client(&self, node: &str, forged: &Forged, reason: Deny) -> anyhow::Result<String> {
        let ready = self.brokers.ready(node)?;
        let hello = after_hello("mallory", |_| Ok(()))?;
        let uid = uid(forged);
        let label = format!("reason=\"{}\"", reason.code());
        let before = self.brokers.metric(node, REFUSED, &label).await?;
        let end =
            raw::dial(self.fabric, Scheme::Quic, ready.native_quic, ALPN_NATIVE, raw::forged(forged), &hello).await;
        self.handshake(node, &uid, end, reason).await.context("over QUIC")?;
        let end = raw::dial(self.fabric, Scheme::Tls, ready.native_tcp, ALPN_NATIVE, raw::forged(forged), &hello).await;
        let line = self.handshake(node, &uid, end, reason).await.context("over TLS/TCP")?;
        // Both attempts must be counted, so the metric has to grow by two.
        self.brokers.metric_above(node, REFUSED, &label, before + 1).await?;
        Ok(line)
    }

    /// Checks that the handshake failed, and that the broker logged it for this certificate with this reason.
    async fn handshake(&self, node: &str, uid: &str, end: anyhow::Result<End>, reason: Deny) -> anyhow::Result<String> {
        let alert = match end? {
            End::Handshake { alert, .. } => alert,
            other => return Err(unexpected(other)),
        };
        // Several reasons share one TLS alert, so only the log shows which check failed.
        let line = self.brokers.log_line(node, &["handshake refused", uid]).await?;
        let wanted = format!("reason=\"{}\"", reason.code());
        anyhow::ensure!(line.contains(&wanted), "refused for another reason: {line}");
        Ok(deny_text(reason, alert))
    }
}

fn deny_text(reason: Deny, alert: AlertDescription) -> String {
    format!("DENY connection : {} [{}]; {}", reason.template(), reason.code(), alert_text(alert))
}

fn alert_text(alert: AlertDescription) -> String {
    format!("TLS alert {alert:?}")
}

fn uid(forged: &Forged) -> String {
    forged.chain.first().map(|leaf| glocal_pki::fingerprint(leaf).uid()).unwrap_or_default()
}

/// Returns the error for an attempt with an unexpected outcome.
fn unexpected(end: End) -> anyhow::Error {
    match end {
        End::Welcomed { welcome, .. } => {
            anyhow::anyhow!("LET IN as tenant {}, role {}", welcome.tenant, welcome.role)
        }
        End::Refused { code, text } => anyhow::anyhow!("refused otherwise: {text} [{code}]"),
        End::Handshake { deny, alert } => anyhow::anyhow!("refused otherwise: {} {deny:?}", alert_text(alert)),
        End::Closed(text) => anyhow::anyhow!("ended otherwise: {text}"),
    }
}

/// Checks that a session belongs to the expected tenant, and has gained no permissions.
fn still_tenant(end: anyhow::Result<End>, id: &str, agent: Option<&str>) -> anyhow::Result<String> {
    match end? {
        End::Welcomed { welcome, denied }
            if (welcome.tenant.as_str(), welcome.role.as_str(), welcome.agent.as_deref()) == (id, "TENANT", agent) =>
        {
            let name = welcome.agent.unwrap_or_else(|| "nameless".to_owned());
            let refused = match denied.first() {
                Some(code) => format!("; DENY READ 'T.*.>' [{code}]"),
                None => String::new(),
            };
            Ok(format!("gains nothing: tenant {id}, role {}, {name}{refused}", welcome.role))
        }
        other => Err(unexpected(other)),
    }
}
