//! Parses the URL of the PostgreSQL database, and reads the files that a connection to it needs, such as the password.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use glocal_core::access::pem::is_world_accessible;
use tokio_postgres::config::Host;
use zeroize::Zeroizing;

use super::wording::SettingNames;
use crate::StoreError;
use crate::limits::{DATABASE_HOSTS_MAX, PASSWORD_BYTES_MAX};

const FORM: &str = "write it as postgresql://ROLE@HOST:PORT/DATABASE";

/// URL of a database, without a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseUrl {
    pub(super) role: String,
    /// Servers of which one accepts writes. A name that begins with `/` is the directory of a Unix socket.
    pub(super) hosts: Vec<(String, u16)>,
    pub(super) database: String,
    /// True with `channel_binding=require`.
    pub(super) binds_channel: bool,
    /// Parameters that a cell does not accept.
    pub(super) guest: Option<Box<GuestSettings>>,
}

/// Parameters that only a forward accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GuestSettings {
    /// True with `sslmode=disable`. Only loopback addresses are then dialled.
    pub(super) is_plain: bool,
    pub(super) options: Option<String>,
    pub(super) application_name: Option<String>,
}

/// Error in the URL of a database. Its text completes a sentence about the URL. The text never quotes the URL, which
/// may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The URL has another scheme.
    #[error("does not begin with postgresql://; {FORM}")]
    Scheme,
    /// The URL contains a password.
    #[error("contains a password; put it into the file of {}", .0.password_file)]
    Password(&'static SettingNames),
    /// The URL cannot be parsed.
    #[error("is malformed; {FORM}")]
    Malformed,
    /// The URL lacks the named part.
    #[error("names no {0}; {FORM}")]
    Lacks(&'static str),
    /// The URL has too many hosts.
    #[error("names more than {DATABASE_HOSTS_MAX} hosts")]
    TooManyHosts,
    /// The URL has an unknown parameter. The error does not quote it, because it may be a password.
    #[error(
        "has an unknown parameter after the '?'; remove all except sslmode, channel_binding and target_session_attrs"
    )]
    UnknownParameter,
    /// The URL has a known but unsupported parameter. The fields are its name and the advice for the operator.
    #[error("has the parameter '{0}', which a {program} cannot follow; {1}", program = .2.program)]
    Parameter(String, String, &'static SettingNames),
}

impl DatabaseUrl {
    /// Parses `postgresql://role@host:port,host:port/database`, with the parameters that providers print.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let (front, parameters) = split(text, &SettingNames::CELL)?;
        for parameter in &parameters {
            check_parameter(parameter, &SettingNames::CELL)?;
        }
        let config: tokio_postgres::Config = front.parse().map_err(|_| UrlError::Malformed)?;
        let hosts = config.get_hosts().iter().zip(config.get_ports().iter().copied());
        let url = Self::new(config.get_user(), hosts, config.get_dbname(), &parameters)?;
        if url.hosts.iter().any(|(host, _)| is_socket(host)) {
            return Err(UrlError::Lacks("host"));
        }
        Ok(url)
    }

    pub(super) fn new<'h>(
        role: Option<&str>,
        hosts: impl Iterator<Item = (&'h Host, u16)>,
        database: Option<&str>,
        parameters: &[&str],
    ) -> Result<Self, UrlError> {
        let role = role.filter(|role| !role.is_empty()).ok_or(UrlError::Lacks("role"))?;
        let database = database.ok_or(UrlError::Lacks("database"))?;
        let name_of = |host: &Host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(directory) => directory.display().to_string(),
        };
        let hosts: Vec<_> = hosts.map(|(host, port)| (name_of(host), port)).collect();
        if hosts.is_empty() || hosts.iter().any(|(host, _)| host.is_empty()) {
            return Err(UrlError::Lacks("host"));
        }
        if hosts.len() > DATABASE_HOSTS_MAX {
            return Err(UrlError::TooManyHosts);
        }
        let binds_channel = parameters.contains(&"channel_binding=require");
        Ok(Self { role: role.to_owned(), hosts, database: database.to_owned(), binds_channel, guest: None })
    }

    /// Returns false for Unix sockets, and for `sslmode=disable`. The URL of a cell always uses TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        let is_plain = self.guest.as_ref().is_some_and(|guest| guest.is_plain);
        !is_plain && !self.hosts.iter().all(|(host, _)| is_socket(host))
    }

    /// Returns the hosts and the database, without the role.
    #[must_use]
    pub fn location(&self) -> String {
        let hosts: Vec<_> = self.hosts.iter().map(|(host, port)| show_host(host, *port)).collect();
        format!("{}/{}", hosts.join(","), self.database)
    }
}

/// Checks that a text is a URL without a password. Returns the part before the `?`, and the parameters.
pub(super) fn split<'t>(text: &'t str, wording: &'static SettingNames) -> Result<(&'t str, Vec<&'t str>), UrlError> {
    if !text.starts_with("postgresql://") && !text.starts_with("postgres://") {
        return Err(UrlError::Scheme);
    }
    let (front, parameters) = text.split_once('?').unwrap_or((text, ""));
    // A password may contain a '?' or a '/'. An '@' after both belongs to a parameter.
    let before_path = text.split('/').nth(2).unwrap_or_default();
    let has_password = before_path.split_once('@').is_some_and(|(role, _)| role.contains(':'))
        || front.rsplit_once('@').is_some_and(|(role, _)| role.matches(':').count() > 1);
    if has_password {
        return Err(UrlError::Password(wording));
    }
    Ok((front, parameters.split('&').filter(|parameter| !parameter.is_empty()).collect()))
}

/// Accepts a parameter only if it requests behaviour that every connection has anyway. An error quotes only parameter
/// names from a fixed list, so that it cannot leak a password.
pub(super) fn check_parameter(parameter: &str, wording: &'static SettingNames) -> Result<(), UrlError> {
    let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
    let name_it_in = |setting: &str| format!("remove it, and name the file in {setting}");
    let advice: &str = match (name, value) {
        ("sslmode", "require" | "verify-ca" | "verify-full")
        | ("ssl", "true")
        | ("channel_binding", "require" | "prefer")
        | ("target_session_attrs", "read-write" | "primary") => return Ok(()),
        ("sslmode" | "ssl", _) => "TLS is always used and verified, so write sslmode=verify-full, or remove it",
        ("channel_binding", _) => "write require or prefer, or remove it",
        ("target_session_attrs", _) => {
            &format!("a {} always uses the host that accepts writes, so remove it", wording.program)
        }
        ("password" | "passfile", _) => {
            &format!("remove it, and put the password into the file of {}", wording.password_file)
        }
        ("sslrootcert", _) => &name_it_in(wording.ca),
        ("sslcert", _) => &name_it_in(wording.certificate),
        ("sslkey", _) => &name_it_in(wording.key_file),
        ("user" | "host" | "hostaddr" | "port" | "dbname", _) => FORM,
        ("application_name" | "connect_timeout" | "options" | "sslnegotiation" | "gssencmode" | "pgbouncer", _) => {
            "remove it"
        }
        _ => return Err(UrlError::UnknownParameter),
    };
    Err(UrlError::Parameter(name.to_owned(), advice.to_owned(), wording))
}

impl fmt::Display for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "postgresql://{}@{}", self.role, self.location())
    }
}

pub(super) fn is_socket(host: &str) -> bool {
    host.starts_with('/')
}

pub(super) fn show_host(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Function that returns the settings of TLS, or the reason why it cannot.
pub type TlsSource = Arc<dyn Fn() -> Result<rustls::ClientConfig, String> + Send + Sync>;

/// Settings for connecting to a database. Each connection reads the files again, so a change needs no restart.
#[derive(Clone)]
pub struct Database {
    /// Role, servers and database.
    pub url: DatabaseUrl,
    /// File whose first line is the password. A role that logs in with a certificate needs none.
    pub password_file: Option<PathBuf>,
    /// Settings of TLS. They must verify the server.
    pub tls: TlsSource,
    /// Names of these settings, for error messages.
    pub wording: &'static SettingNames,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.url)
    }
}

impl Database {
    /// Returns the settings for a URL that [uses no TLS](DatabaseUrl::uses_tls). With any other URL, connecting fails.
    #[must_use]
    pub fn without_tls(url: DatabaseUrl, password_file: Option<PathBuf>, wording: &'static SettingNames) -> Self {
        Self { url, password_file, tls: Arc::new(move || Err(format!("TLS needs {}", wording.ca))), wording }
    }

    /// Reads the password, if there is a file for it.
    ///
    /// # Errors
    /// The file is unreadable, empty, too long, or open to everybody.
    pub fn password(&self) -> Result<Option<Zeroizing<Vec<u8>>>, StoreError> {
        let Some(path) = &self.password_file else { return Ok(None) };
        let refused = |reason: &str| StoreError::Postgres(format!("the password file {} {reason}", path.display()));
        let unreadable = |error| refused(&format!("cannot be read: {error}"));
        let file = File::open(path).map_err(unreadable)?;
        let mode = file.metadata().map_err(unreadable)?.permissions().mode() & 0o7777;
        let mut text = Zeroizing::new(Vec::with_capacity(PASSWORD_BYTES_MAX + 1));
        file.take(PASSWORD_BYTES_MAX as u64 + 1).read_to_end(&mut text).map_err(unreadable)?;
        if is_world_accessible(mode) {
            let advice =
                format!("run chmod 600 on it, or chmod 640 if the {} reads it through a group", self.wording.program);
            return Err(refused(&format!("is open to everybody (mode {mode:04o}); {advice}")));
        }
        let length = text.iter().take_while(|byte| !matches!(byte, b'\r' | b'\n')).count();
        if length == 0 || length > PASSWORD_BYTES_MAX {
            return Err(refused(&format!("must have a password of 1 to {PASSWORD_BYTES_MAX} bytes in its first line")));
        }
        text.truncate(length);
        Ok(Some(text))
    }
}
