//! Names of the settings of a connection, as their user writes them: the keys of a cell, or the flags of a command.

/// Names with which errors point to the settings of a [`Database`](super::Database).
#[derive(Debug, PartialEq, Eq)]
pub struct SettingNames {
    /// Kind of program that connects, such as `broker`.
    pub program: &'static str,
    /// Setting with the URL.
    pub url: &'static str,
    /// Setting with the file of the CAs.
    pub ca: &'static str,
    /// Setting with the file of the password.
    pub password_file: &'static str,
    /// Setting with the file of the client's certificate.
    pub certificate: &'static str,
    /// Setting with the file of its key.
    pub key_file: &'static str,
    /// Setting that skips the check of the host name, if the program has one.
    pub skip_host_check: Option<&'static str>,
    /// Setting that allows TLS 1.2, if the program has one.
    pub tls12: Option<&'static str>,
}

impl SettingNames {
    /// The keys of a broker.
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
