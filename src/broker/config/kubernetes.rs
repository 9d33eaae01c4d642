//! Recognises the environment variables that Kubernetes sets for each service of a namespace, so that they are not
//! mistaken for configuration.
//!
//! A service named `glocal` or `glocal-broker` produces variables with the configuration's prefix `GLOCAL_`. One of
//! them, `GLOCAL_BROKER_PORT=tcp://10.0.0.11:32010`, even has the name of a setting, so it can only be recognised by
//! its value.

const PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];

/// Returns true if a variable has one of the forms that Kubernetes derives from the name of a service.
pub(super) fn is_service_variable(name: &str, value: &str) -> bool {
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    let is_protocol = |text: &str| PROTOCOLS.iter().any(|protocol| protocol.eq_ignore_ascii_case(text));
    let words: Vec<&str> = name.split('_').collect();
    match words.as_slice() {
        [.., "SERVICE", "HOST" | "PORT"] => true,
        [.., "PORT"] if value.split_once("://").is_some_and(|(scheme, _)| is_protocol(scheme)) => true,
        [.., "PORT", port, protocol] | [.., "PORT", port, protocol, "PROTO" | "PORT" | "ADDR"]
            if is_port(port) && is_protocol(protocol) =>
        {
            true
        }
        // A named port produces `<service>_SERVICE_PORT_<name>`.
        _ => name.contains("_SERVICE_PORT_") && is_port(value),
    }
}
