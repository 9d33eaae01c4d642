//! Flags of `glocal migrate` for the NATS server and its login. Secrets are read from files, so that they never appear
//! in the process list.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use glocal_core::jetstream::is_valid_name;
use glocal_fabric::files::{read_password, read_secret};
use glocal_migrate::{Login, Server, Tls};
use glocal_settings::human::size;

use crate::shared::terminal::failure::usage;

#[derive(clap::Args)]
#[command(next_help_heading = "NATS server")]
pub(super) struct ServerArgs {
    /// Address of the server: nats://HOST:PORT or tls://HOST:PORT; the default port is 4222.
    // A parser's error would repeat the address with its password.
    #[arg(value_name = "URL", help_heading = None)]
    url: String,
    /// User of the account.
    #[arg(long, value_name = "NAME", requires = "nats_password_file", group = "login")]
    nats_user: Option<String>,
    /// File with that user's password.
    #[arg(long, value_name = "FILE", requires = "nats_user")]
    nats_password_file: Option<PathBuf>,
    /// File with a token.
    #[arg(long, value_name = "FILE", group = "login")]
    nats_token_file: Option<PathBuf>,
    /// File with credentials (.creds), or with the seed of an NKey.
    #[arg(long, value_name = "FILE", group = "login")]
    nats_creds: Option<PathBuf>,
    /// CAs that may issue the server's certificate (PEM); the system's by default.
    #[arg(long, value_name = "FILE")]
    nats_ca: Option<PathBuf>,
    /// Client certificate, if the server requires one (PEM).
    #[arg(long, value_name = "FILE", requires = "nats_key")]
    nats_cert: Option<PathBuf>,
    /// Private key of that certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "nats_cert")]
    nats_key: Option<PathBuf>,
    /// Begins with TLS, for a server with 'handshake_first'.
    #[arg(long)]
    nats_tls_first: bool,
    /// JetStream domain of the streams, such as that of a leaf.
    #[arg(long, value_name = "DOMAIN")]
    nats_domain: Option<String>,
    /// Size of the largest message, with its headers. It lets a large work queue cross the link of a leaf.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    nats_largest_message: Option<u64>,
}

impl std::fmt::Debug for ServerArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerArgs").finish_non_exhaustive()
    }
}

impl ServerArgs {
    /// Reads the files, and returns the server.
    pub(super) fn server(self, timeout: Duration) -> anyhow::Result<Server> {
        let server = Server::parse(&self.url, timeout);
        let mut server = server.map_err(|error| usage(error.to_string(), "for example, nats://old.example:4222"))?;
        if let Some(login) = self.login()? {
            if !matches!(server.login, Login::None) {
                return Err(usage("the address has a login, and a flag gives another one", "leave one of them out"));
            }
            server.login = login;
        }
        if self.nats_domain.as_deref().is_some_and(|domain| !is_valid_name(domain)) {
            return Err(usage("--nats-domain is not one word", "use the 'domain' in the server's configuration"));
        }
        server.domain = self.nats_domain;
        server.message_bytes_max = self.nats_largest_message;
        let identity = self.nats_cert.zip(self.nats_key);
        server.tls = Tls { is_first: self.nats_tls_first, ca: self.nats_ca, identity, ..server.tls };
        server.tls.config()?;
        Ok(server)
    }

    fn login(&self) -> anyhow::Result<Option<Login>> {
        if let (Some(user), Some(file)) = (&self.nats_user, &self.nats_password_file) {
            return Ok(Some(Login::Password { user: user.clone(), password: read_password(file)? }));
        }
        if let Some(file) = &self.nats_token_file {
            return Ok(Some(Login::Token(read_password(file)?)));
        }
        let Some(file) = &self.nats_creds else { return Ok(None) };
        Login::of_credentials(&read_secret(file)?).map(Some).with_context(|| file.display().to_string())
    }
}
