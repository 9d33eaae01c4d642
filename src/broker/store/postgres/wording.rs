//! Names the settings of a database connection as the user writes them, so that an error can point to the right one: a
//! broker's configuration setting, or a command's flag.

/// Names by which error messages refer to the settings of a [`Database`](super::Database).
#[derive(Debug, PartialEq, Eq)]
pub struct SettingNames {
    /// Kind of process that connects, such as `broker`.
    pub program: &'static str,
    /// Setting with the URL.
    pub url: &'static str,
    /// Setting with the path of the CA file.
    pub ca: &'static str,
    /// Setting with the path of the password file.
    pub password_file: &'static str,
    /// Setting with the path of the client certificate.
    pub certificate: &'static str,
    /// Setting with the path of the client certificate's private key.
    pub key_file: &'static str,
    /// Setting that skips the verification of the host name, if there is one.
    pub skip_host_check: Option<&'static str>,
    /// Setting that allows TLS 1.2, if there is one.
    pub tls12: Option<&'static str>,
}

impl SettingNames {
    /// Names of the settings in a broker's configuration.
    pub const CELL: Self = Self {
        program: "broker",
        url: "stream_store",
        ca: "stream_store_ca",
        password_file: "stream_store_password_file",
        certificate: "stream_store_client_certificate",
        key_file: "stream_store_client_key_file",
        skip_host_check: None,
        tls12: None,
    };
}
