//! Connections of numbered tenants under mutual TLS. Their certificates are issued here, since there can be 100,000.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use clap::Args;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose};
use rustls::ClientConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::client::{BUFFER_BYTES, SILENCE};
use crate::tls;

#[derive(Debug, Args)]
pub(super) struct Tenants {
    /// Server, `<host>:<port>`.
    #[arg(long)]
    server: String,
    /// Directory of a region, with `ca.pem` and `ca.key`.
    #[arg(long)]
    region: PathBuf,
    /// Number of the first tenant: 7 is `tenant000007`.
    #[arg(long, default_value_t = 0)]
    first_tenant: usize,
    /// Number of tenants.
    #[arg(long, default_value_t = 1)]
    tenants: usize,
}

/// CA of a region. All its agents share one key.
pub(super) struct Authority<'a> {
    options: &'a Tenants,
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    agent_key: KeyPair,
}

pub(super) struct Agent {
    server: String,
    tls: Arc<ClientConfig>,
}

/// Connection with its unread and unsent bytes.
pub(super) struct Link {
    stream: TlsStream<BufReader<TcpStream>>,
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
    /// Longest time without input.
    patience: Duration,
}

impl Tenants {
    pub(super) const fn numbers(&self) -> Range<usize> {
        self.first_tenant..self.first_tenant + self.tenants
    }

    pub(super) fn authority(&self) -> Result<Authority<'_>> {
        let certificate = CertificateDer::from_pem_file(self.region.join("ca.pem")).context("--region: ca.pem")?;
        let key = KeyPair::from_pem(&std::fs::read_to_string(self.region.join("ca.key")).context("--region: ca.key")?)?;
        let issuer = Issuer::from_ca_cert_der(&certificate, key)?;
        Ok(Authority {
            options: self,
            issuer,
            certificate,
            agent_key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        })
    }
}

impl Authority<'_> {
    pub(super) fn agent(&self, tenant: usize) -> Result<Agent> {
        let region = self.options.region.file_name().context("--region has no name")?.to_string_lossy();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "load");
        params.distinguished_name.push(DnType::OrganizationalUnitName, region);
        params.distinguished_name.push(DnType::OrganizationName, format!("tenant{tenant:06}"));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let chain = vec![params.signed_by(&self.agent_key, &self.issuer)?.into(), self.certificate.clone()];
        let tls = tls::client_with(chain, PrivateKeyDer::Pkcs8(self.agent_key.serialize_der().into()), &[])?;
        Ok(Agent { server: self.options.server.clone(), tls })
    }
}

impl Agent {
    /// Sends `opening` in clear, reads up to the byte `last`, and starts TLS. With `None`, TLS starts at once.
    pub(super) async fn connect(&self, opening: &[u8], last: Option<u8>) -> Result<Link> {
        let connecting = async {
            let mut tcp = BufReader::with_capacity(BUFFER_BYTES, TcpStream::connect(&self.server).await?);
            tcp.get_ref().set_nodelay(true)?;
            tcp.write_all(opening).await?;
            while last.is_some() && Some(tcp.read_u8().await?) != last {}
            anyhow::Ok(TlsConnector::from(Arc::clone(&self.tls)).connect(tls::server_name()?, tcp).await?)
        };
        let stream = timeout(SILENCE, connecting).await?.with_context(|| self.server.clone())?;
        Ok(Link { stream, input: BytesMut::new(), output: BytesMut::new(), patience: SILENCE })
    }
}

impl Link {
    /// Lets the link wait for the answer to a long request.
    pub(super) const fn be_patient(&mut self) {
        self.patience = Duration::from_secs(600);
    }

    /// Sends `output` until more `input` has arrived. It can be cancelled.
    pub(super) async fn exchange(&mut self) -> Result<()> {
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let sending = async {
            writer.write_all_buf(&mut self.output).await?;
            writer.flush().await
        };
        self.input.reserve(BUFFER_BYTES);
        let read = tokio::select! {
            biased;
            Err(error) = sending => return Err(error.into()),
            read = timeout(self.patience, reader.read_buf(&mut self.input)) => read.context("nothing came from the server")??,
        };
        ensure!(read > 0, "the server has closed the connection");
        Ok(())
    }
}
