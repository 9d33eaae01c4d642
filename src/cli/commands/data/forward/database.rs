//! Options of `glocal forward` for the connection to a database. TLS with full verification is the default.

use std::path::PathBuf;

use glocal_config::StreamStore;
use glocal_forward::{Database, GuestUrl, SettingNames};
use glocal_migrate::SYSTEM_CA_LISTS;
use glocal_node::context::home::{Leniency, database_with};

use crate::shared::terminal::failure::usage;

const FLAGS: SettingNames = SettingNames {
    program: "forward",
    url: "--to",
    ca: "--database-ca",
    password_file: "--database-password-file",
    certificate: "--database-cert",
    key_file: "--database-key",
    skip_host_check: Some("--database-skip-host-check"),
    tls12: Some("--database-tls12"),
};

#[derive(Debug, clap::Args)]
pub(super) struct DatabaseArgs {
    /// CA of the database's certificate, or that certificate itself. TLS needs it, or sslrootcert=system in the URL.
    #[arg(long, value_name = "FILE", help_heading = "Database")]
    database_ca: Option<PathBuf>,
    /// File whose first line is the role's password. It must not be world-readable or world-writable.
    #[arg(long, value_name = "FILE", help_heading = "Database")]
    database_password_file: Option<PathBuf>,
    /// Client certificate, if the database requires one.
    #[arg(long, value_name = "FILE", help_heading = "Database", requires = "database_key")]
    database_cert: Option<PathBuf>,
    /// Key of that certificate.
    #[arg(long, value_name = "FILE", help_heading = "Database", requires = "database_cert")]
    database_key: Option<PathBuf>,
    /// Accepts a certificate of --database-ca for any host, as sslmode=verify-ca does in psql.
    #[arg(long, help_heading = "Database")]
    database_skip_host_check: bool,
    /// Also accepts TLS 1.2, for a database without TLS 1.3.
    #[arg(long, help_heading = "Database")]
    database_tls12: bool,
}

impl DatabaseArgs {
    pub(super) const fn is_given(&self) -> bool {
        self.database_password_file.is_some() || self.has_tls_option()
    }

    const fn has_tls_option(&self) -> bool {
        self.database_ca.is_some()
            || self.database_cert.is_some()
            || self.database_skip_host_check
            || self.database_tls12
    }

    /// Returns the connection settings, or a usage error if the URL and the options contradict each other.
    pub(super) fn with_url(&self, url: &str) -> anyhow::Result<Database> {
        let GuestUrl { url, trusts_system, demands_host_check } = GuestUrl::parse(url, &FLAGS)
            .map_err(|error| usage(format!("the URL of --to {error}"), "'glocal forward --help' has an example"))?;
        let password_file = self.database_password_file.clone();
        if !url.uses_tls() {
            if self.has_tls_option() || trusts_system {
                let hint =
                    "remove sslrootcert, --database-ca and all other --database options except the password file";
                return Err(usage("a Unix socket and sslmode=disable use no TLS", hint));
            }
            return Ok(Database::without_tls(url, password_file, &FLAGS));
        }
        if self.database_skip_host_check && demands_host_check {
            return Err(usage(
                "--database-skip-host-check contradicts sslmode=verify-full and sslrootcert=system",
                "write sslmode=verify-ca, and name the database's own CA with --database-ca",
            ));
        }
        let files = StreamStore {
            url,
            ca: self.ca(trusts_system)?,
            password_file,
            client_certificate: self.database_cert.clone(),
            client_key_file: self.database_key.clone(),
        };
        let leniency = Leniency {
            pins_any_form: true,
            skips_host_check: self.database_skip_host_check,
            allows_tls12: self.database_tls12,
        };
        Ok(database_with(files, leniency, &FLAGS))
    }

    fn ca(&self, trusts_system: bool) -> anyhow::Result<PathBuf> {
        match (&self.database_ca, trusts_system) {
            (Some(file), false) => Ok(file.clone()),
            (Some(_), true) => Err(usage("--database-ca contradicts sslrootcert=system", "remove one of them")),
            (None, true) => SYSTEM_CA_LISTS.iter().map(PathBuf::from).find(|file| file.exists()).ok_or_else(|| {
                usage("this system has no list of CAs", "install ca-certificates, or use --database-ca instead")
            }),
            (None, false) => Err(usage(
                "TLS to the database needs --database-ca",
                "pass the file of the CA that issued the database's certificate, or add ?sslrootcert=system to the \
                 URL for a public CA; on this machine, ?host=/run/postgresql or ?sslmode=disable needs no TLS",
            )),
        }
    }
}
