//! Parses the URL of a forward's database. That database belongs to a third party, so more of libpq's URL forms are
//! accepted than for a cell. No URL can disable TLS for a connection that leaves this machine.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio_postgres::Config;

use super::address::{DatabaseUrl, GuestSettings, UrlError, check_parameter, is_socket, split};
use super::wording::SettingNames;

const DEFAULT_PORT: u16 = 5432;

/// URL of a forward's database, with its requirements for the server's certificate.
#[derive(Clone, Debug)]
pub struct GuestUrl {
    /// Role, servers and database.
    pub url: DatabaseUrl,
    /// True with `sslrootcert=system`.
    pub trusts_system: bool,
    /// True if the URL explicitly requires verification of the host name.
    pub demands_host_check: bool,
}

impl GuestUrl {
    /// Parses a URL. As in libpq, the parameters `host`, `port`, `user` and `dbname` override the part before the `?`.
    ///
    /// # Errors
    /// [`UrlError`].
    pub fn parse(text: &str, wording: &'static SettingNames) -> Result<Self, UrlError> {
        let (front, parameters) = split(text, wording)?;
        let base: Config = front.parse().map_err(|_| UrlError::Malformed)?;
        let named = read_parameters(&parameters, wording)?;

        let hosts = if named.get_hosts().is_empty() { base.get_hosts() } else { named.get_hosts() };
        let ports = if named.get_ports().is_empty() { base.get_ports() } else { named.get_ports() };
        if ports.len() > 1 && ports.len() != hosts.len() {
            let advice = format!(
                "it lists {} ports for {} hosts, so give one port, or one for each host",
                ports.len(),
                hosts.len()
            );
            return Err(UrlError::Parameter("port".to_owned(), advice, wording));
        }
        let common_port = ports.first().copied().unwrap_or(DEFAULT_PORT);
        let hosts = hosts.iter().zip(ports.iter().copied().chain(std::iter::repeat(common_port)));
        let role = named.get_user().or(base.get_user());
        let mut url = DatabaseUrl::new(role, hosts, named.get_dbname().or(base.get_dbname()), &parameters)?;

        let mode = parameters.iter().copied().rev().find_map(ssl_mode);
        let is_plain = mode == Some("disable");
        if is_plain && !url.hosts.iter().all(|(host, _)| is_local(host)) {
            let advice = "plain text is allowed only to localhost, a loopback address or a Unix socket, so remove it";
            return Err(UrlError::Parameter("sslmode=disable".to_owned(), advice.to_owned(), wording));
        }
        if is_plain && url.binds_channel {
            let advice = "channel_binding=require needs TLS, so remove one of the two";
            return Err(UrlError::Parameter("sslmode=disable".to_owned(), advice.to_owned(), wording));
        }
        url.guest = Some(Box::new(GuestSettings {
            is_plain,
            options: named.get_options().map(str::to_owned),
            application_name: named.get_application_name().map(str::to_owned),
        }));
        let trusts_system = parameters.contains(&"sslrootcert=system");
        // Anybody can get a certificate for some host from a public CA, so the system's CAs require the host check.
        Ok(Self { url, trusts_system, demands_host_check: trusts_system || mode == Some("verify-full") })
    }
}

/// Checks all parameters, and decodes those that accept an arbitrary value.
fn read_parameters(parameters: &[&str], wording: &'static SettingNames) -> Result<Config, UrlError> {
    // As in libpq, the last of several values counts.
    let mut values = BTreeMap::new();
    for parameter in parameters {
        match parameter.split_once('=') {
            Some((name @ ("host" | "port" | "user" | "dbname" | "options" | "application_name"), value)) => {
                values.insert(name, value);
            }
            Some(
                ("sslmode", "disable" | "allow" | "prefer") | ("sslrootcert", "system") | ("gssencmode", "disable"),
            ) => {}
            _ => check_parameter(parameter, wording)?,
        }
    }
    let mut pairs = Vec::new();
    for (name, value) in values {
        if name == "host" {
            // The driver would treat a list of hosts as a single name.
            let hosts = value.replace("%2C", ",").replace("%2c", ",");
            pairs.extend(hosts.split(',').map(|host| format!("host={host}")));
        } else {
            pairs.push(format!("{name}={value}"));
        }
    }
    // The driver would treat everything before an '@' as the role.
    let query = pairs.join("&").replace('@', "%40");
    format!("postgresql://?{query}").parse().map_err(|_| UrlError::Malformed)
}

/// Returns the `sslmode` that a parameter sets. libpq reads JDBC's `ssl=true` as `sslmode=require`.
fn ssl_mode(parameter: &str) -> Option<&str> {
    if parameter == "ssl=true" { Some("require") } else { parameter.strip_prefix("sslmode=") }
}

fn is_local(host: &str) -> bool {
    is_socket(host) || host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(rest: &str) -> Result<DatabaseUrl, UrlError> {
        GuestUrl::parse(&format!("postgresql://{rest}"), &SettingNames::CELL).map(|guest| guest.url)
    }

    #[test]
    fn only_a_local_connection_can_go_without_tls() {
        for (rest, place, uses_tls) in [
            ("a@one,two:6432/c?sslmode=prefer", "one:5432,two:6432/c", true),
            ("a@localhost/c", "localhost:5432/c", true),
            ("a@localhost,[::1]/c?sslmode=disable", "localhost:5432,[::1]:5432/c", false),
            ("a@localhost/c?sslmode=disable&sslmode=require", "localhost:5432/c", true),
            ("a@localhost/c?sslmode=disable&ssl=true", "localhost:5432/c", true),
            ("a@localhost/c?ssl=true&sslmode=disable", "localhost:5432/c", false),
            ("a@%2Frun:7/c", "/run:7/c", false),
            ("a@%2Frun,db/c", "/run:5432,db:5432/c", true),
            ("/c?host=/run&port=7&user=a@b", "/run:7/c", false),
            ("a@/c?host=one,two", "one:5432,two:5432/c", true),
            ("a@/c?host=one,two&port=6,7", "one:6,two:7/c", true),
            ("a@db/c?port=6&port=7&host=one&host=two", "two:7/c", true),
            ("a@db:7/c?application_name=x@y", "db:7/c", true),
        ] {
            let url = parse(rest).unwrap();
            assert_eq!((url.location().as_str(), url.uses_tls()), (place, uses_tls), "{rest}");
        }
        for rest in [
            "a@db/c?",
            "a@localhost,db/c?",
            "a@localhost/c?host=db&",
            "a@localhost/c?hostaddr=192.0.2.1&",
            "a@localhost/c?channel_binding=require&",
        ] {
            assert!(matches!(parse(&format!("{rest}sslmode=disable")), Err(UrlError::Parameter(..))), "{rest}");
        }
    }
}
