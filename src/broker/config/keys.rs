//! Table of all settings of a broker, with their kinds, defaults and documentation.
//!
//! Checks, suggestions and `docs/reference/configuration.md` all use this table, so they always agree.

use glocal_core::limits::{
    EDGE_LANE_BYTES_MAX, EDGE_LANE_BYTES_MIN, MEMORY_BYTES_MAX, MQTT_RECORD_BYTES_DEFAULT, RATE_BYTES_MAX,
    RATE_MESSAGES_MAX,
};
use glocal_core::listener::Listener;
use glocal_settings::units::{MICROSECOND, MILLISECOND};

use super::limits::{BRIDGE_GRACE_MS_MAX, MEMORY_BYTES_MIN};
use super::schema::{Key, Kind, Presence, has_all_listeners};

/// Highest configurable limit for all lanes of an edge together, in bytes.
const EDGE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum of `lame_duck_ms` and of `drain_ms`, the two waits of a shutdown, in milliseconds.
const STOP_WAIT_MS_MAX: u64 = 600_000;
/// Maximum number of worker threads that a configuration may set.
const RUNTIME_THREADS_MAX: u64 = 1_024;
/// Maximum configurable time of busy polling for a client's next message, in microseconds. If a client takes longer,
/// sleeping is cheaper than polling.
const BUSY_POLL_US_MAX: u64 = 1_000;
/// Maximum configurable wait for a NATS client to begin with TLS, in milliseconds. After the wait, the broker sends
/// INFO in clear text. Clients that expect INFO first are delayed by this time, and time out after 2 s.
const NATS_TLS_FIRST_MS_MAX: u64 = 1_500;
/// Maximum of `mqtt_record_bytes`, which is the record size limit of TLS.
const MQTT_RECORD_BYTES_MAX: usize = 16 * 1024;
/// Lowest value of `enroll_proxy_daily_bytes`. A quarter of it is enough for a join and a few renewals.
const ENROLL_PROXY_DAILY_BYTES_MIN: u64 = 1024 * 1024;
/// Highest value of `enroll_proxy_daily_bytes`.
const ENROLL_PROXY_DAILY_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;

/// Variables that begin with `GLOCAL_` but are not settings, with their descriptions.
pub const OTHER_VARIABLES: &[(&str, &str)] = &[
    ("GLOCAL_BACKUP_KEY", "key for `backup` and `restore`, in place of `--key-file`"),
    ("GLOCAL_CERT", "certificate file for client commands"),
    ("GLOCAL_CLOCK_RESTORED", "file in which the package records that it has restored the clock at boot"),
    ("GLOCAL_CONFIG_DIR", "directory for the saved contexts of client commands"),
    ("GLOCAL_CONTEXT", "saved context for client commands"),
    ("GLOCAL_DIR", "directory of this machine's broker, for `init`, `join` and operator commands"),
    ("GLOCAL_KEY", "private key file for client commands"),
    ("GLOCAL_LOG", "log filter directives, which take precedence over `log_level`"),
    ("GLOCAL_ROOT", "root certificate file for client commands"),
    ("GLOCAL_SERVER", "broker address for client commands"),
    ("GLOCAL_SITE", "site for the commands `stream`, `kv` and `object`"),
    ("GLOCAL_AUDIT", "debug builds only: `1` recounts the store at each commit, and panics if a count is wrong"),
    ("GLOCAL_GUARDS_BUILD", "test builds only: compiles the switches for guards"),
    ("GLOCAL_GUARDS_OFF", "test builds only: guards to switch off"),
];

const NONZERO_PORT: Kind = Kind::Integer { min: 1, max: 65_535 };
const MESSAGES_PER_S: Kind = Kind::Integer { min: 1, max: RATE_MESSAGES_MAX };
const BYTES_PER_S: Kind = Kind::SizePerSecond { max: RATE_BYTES_MAX };
const MEMORY_BYTES: Kind = Kind::Size { min: MEMORY_BYTES_MIN as u64, max: MEMORY_BYTES_MAX as u64 };
const FALSE: Presence = Presence::Default("false");
const TRUE: Presence = Presence::Default("true");

const _: () = assert!(has_all_listeners(KEYS), "a listener lacks its `Key::port` in `KEYS`");

/// All top-level settings, in the order of `docs/reference/configuration.md`, except that the page lists Cresco's
/// settings last.
pub const KEYS: &[Key] = &[
    Key::new(
        "regionname",
        Kind::Label,
        Presence::Required,
        "Region of the broker. It is the `OU=` of the broker's certificate.",
    )
    .cresco(),
    Key::new(
        "agentname",
        Kind::Label,
        Presence::Required,
        "Name of the broker within its region. It is the `CN=` of the broker's certificate.",
    )
    .cresco(),
    Key::new(
        "is_global",
        Kind::Bool,
        FALSE,
        "If true, the broker is a global, which connects regions. Exactly one of `is_global`, `is_region` and \
         `is_agent` must be true.",
    )
    .cresco(),
    Key::new("is_region", Kind::Bool, FALSE, "If true, the broker is a regional broker, which serves one region.")
        .cresco(),
    Key::new(
        "is_agent",
        Kind::Bool,
        FALSE,
        "If true, the broker is a leaf, in the tier below a regional broker. This setting is not for clients, which \
         need no configuration file.",
    )
    .cresco(),
    Key::new(
        "tenant_id",
        Kind::Tenant,
        Presence::Default("default"),
        "Tenant of the operator on the broker's local socket. The setting does not affect messages, advisories or \
         clients, because each client's tenant comes from its certificate.",
    )
    .cresco(),
    Key::new(
        "tenant_id_form",
        Kind::Choice(&["plain", "opaque"]),
        Presence::Default("plain"),
        "How a tenant id is derived from a certificate. With `plain`, the id is the certificate's `O=`. With `opaque`, \
         the id would be a keyed hash of the `O=`. The broker refuses `opaque`, because brokers would still see the \
         `O=`. [Give the tenant an opaque id](../operate/organisations.md#hide-the-name-of-a-tenant) instead.",
    ),
    Key::new(
        "tenant_namespacing",
        Kind::Bool,
        TRUE,
        "If true, each tenant has its own namespace, and a subject such as `orders.new` belongs to the tenant of the \
         client that uses it. If false, names are flat, and Cresco's rules for flat names apply. See [Names](#names).",
    )
    .cresco(),
    Key::new(
        "transition",
        Kind::Bool,
        FALSE,
        "If true, the broker accepts both flat and namespaced names, and maps a flat name into the client's tenant. \
         `tenant_namespacing` then has no effect, so you can change that setting at any time during a migration.",
    ),
    Key::new(
        "strict",
        Kind::Bool,
        FALSE,
        "If true, the broker refuses the flat names that `transition` would map. This is the last step of a migration. \
         The setting cannot be combined with `transition = true` or `tenant_namespacing = false`.",
    ),
    Key::new(
        "broker_security_enabled",
        Kind::Bool,
        TRUE,
        "If false, the broker enforces neither the tenants' own rules nor the ownership of inboxes. The broker accepts \
         `false` only if the bundle has one tenant besides the superuser tenants, and logs a warning when it starts.",
    )
    .cresco(),
    Key::new(
        "broker_require_client_auth",
        Kind::Bool,
        TRUE,
        "If true, every client must present a certificate. The value `false` requires `anonymous_tenant`. The broker \
         refuses an invalid certificate with either value.",
    )
    .cresco(),
    Key::new(
        "anonymous_tenant",
        Kind::Tenant,
        Presence::Absent("clients without a certificate are refused"),
        "Tenant of the clients that present no certificate, if `broker_require_client_auth = false`. In the plan, this \
         tenant must have `regions = []` and no `ca`, and must not be a superuser tenant. The broker logs a warning \
         about this setting when it starts.",
    ),
    Key::new(
        "broker_superuser_tenants",
        Kind::Tenants,
        Presence::Absent("the bundle's superuser tenants"),
        "Restricts the bundle's superuser tenants to those in this list. The list cannot add a superuser tenant. With \
         an empty list, this broker has no superusers.",
    )
    .cresco(),
    Key::new(
        "broker_shared_destinations",
        Kind::Names,
        Presence::Default(""),
        "Subjects that all tenants share at this broker. Each entry includes the subjects below it, so `global.event` \
         includes `global.event.3`. Messages on these subjects cross an edge only if the edge's `tenants` in the plan \
         contains the reserved id `tn-shared`.",
    )
    .cresco(),
    Key::new(
        "broker_cross_tenant_sinks",
        Kind::Sinks,
        Presence::Default(""),
        "Permissions for tenants to use the subjects of other tenants, at this broker only. To give such a \
         permission in the whole fabric, use `[[grant]]` in the plan.\n\n\
         Each entry has the form `src->dst[:write|read|any]`, as in `*->T.billing.*:write`. `src` is a pattern for \
         tenant ids, and `dst` is a pattern for subjects. In both patterns, `*` matches any characters, including \
         dots, and `?` matches one character. The default access is `write`.",
    )
    .cresco(),
    Key::new(
        "broker_security_log_allow",
        Kind::Bool,
        FALSE,
        "If true, the broker logs ALLOW decisions as well as DENY decisions.",
    )
    .cresco(),
    Key::new(
        "security_regional_ca",
        Kind::Bool,
        TRUE,
        "If true, this broker may issue certificates with the region CAs. If false, setting `enroll_port` is an error.",
    )
    .cresco(),
    Key::new(
        "global_controller_host",
        Kind::Host,
        Presence::Absent("each edge has its own addresses"),
        "Host of the global broker. Together with `global_controller_port`, it forms the address of the one \
         `[[edges]]` table that has no `addresses`. If the file has no `[[edges]]`, the address applies to the \
         broker's edge in the bundle.",
    )
    .cresco(),
    Key::new(
        "global_controller_port",
        NONZERO_PORT,
        Presence::Default("32010"),
        "The `bridge_port` (UDP) of the global broker. In Cresco, this setting holds the discovery port, 32005. Glocal \
         has no discovery port.",
    )
    .cresco(),
    Key::new(
        "listen_address",
        Kind::Ip,
        Presence::Default("::"),
        "Local IP address to which the broker binds all its ports, except `ops_listen`. `::` means all IPv4 and IPv6 \
         addresses, and `0.0.0.0` means all IPv4 addresses. The broker also dials its peers over UDP from this \
         address, so the address must allow their IP family.",
    ),
    Key::port(Listener::Native, "TCP port for clients that use the native protocol over TLS.").cresco(),
    Key::port(Listener::Quic, "UDP port for clients that use the native protocol over QUIC."),
    Key::port(Listener::Bridge, "UDP port on which the broker accepts bridges, the connections from other brokers."),
    Key::port(Listener::Nats, "TCP port for the NATS protocol over mutual TLS. NATS clients use 4222 by default.")
        .absent("no NATS listener"),
    Key::new(
        "nats_tls_first_ms",
        Kind::Duration { unit: MILLISECOND, max: NATS_TLS_FIRST_MS_MAX },
        Presence::Default("50"),
        "Time in milliseconds that the broker waits for a TLS handshake on `nats_port`, before it sends `INFO` in \
         clear text. A client in TLS-first mode fails if its handshake begins later. All other clients wait this long \
         for `INFO` on each connection.",
    ),
    Key::port(Listener::NatsWs, "TCP port for the NATS protocol over WebSocket and mutual TLS.")
        .absent("no NATS listener over WebSocket"),
    Key::new(
        "nats_ws_allowed_origins",
        Kind::Origins,
        Presence::Default(""),
        "Origins of the web pages that may open a WebSocket on `nats_ws_port` with the browser's client certificate. \
         The broker accepts a request without an `Origin` header, because such a request does not come from a web \
         page.",
    ),
    Key::port(Listener::Http, "TCP port for [the HTTP/JSON API](../develop/http.md) over mutual TLS.")
        .absent("no listener for HTTP clients"),
    Key::new(
        "http_allowed_origins",
        Kind::Origins,
        Presence::Default(""),
        "Origins of the web pages that may use `http_port` with the browser's client certificate.",
    ),
    Key::port(
        Listener::Mqtt,
        "TCP port for [MQTT](../develop/mqtt.md) over mutual TLS. MQTT clients use 8883 by default.",
    )
    .absent("no listener for MQTT clients"),
    Key::new(
        "mqtt_tls12",
        Kind::Bool,
        FALSE,
        "If true, `mqtt_port` also accepts TLS 1.2, for devices that lack TLS 1.3. A TLS 1.2 handshake reveals the \
         device's certificate, and therefore its tenant, to observers of the network. A change applies to new \
         connections.",
    ),
    Key::new(
        "mqtt_tls12_without_ems",
        Kind::Bool,
        FALSE,
        "If this setting and `mqtt_tls12` are both true, the broker also accepts TLS 1.2 without the extended master \
         secret (RFC 7627). BearSSL lacks that extension. [The MQTT guide](../develop/mqtt.md#tls) explains the risk. \
         A change applies to new connections.",
    ),
    Key::new(
        "mqtt_record_bytes",
        Kind::Size { min: MQTT_RECORD_BYTES_DEFAULT as u64, max: MQTT_RECORD_BYTES_MAX as u64 },
        Presence::Default("4KiB"),
        "Maximum size of the TLS records that the broker sends on `mqtt_port`, in bytes. Larger records make bursts \
         cheaper for the broker and its subscribers. Raise the size only if every device either has a buffer that \
         large or requests smaller records. A change needs a restart. Example: `mqtt_record_bytes = \"16KiB\"`.",
    ),
    Key::port(
        Listener::Single,
        "One TCP port, usually 443, for both native clients and [tunnels](../operate/firewalls.md) from other brokers. \
         On the controller, this port also serves enrolment.",
    )
    .absent("only a controller accepts tunnels, on `enroll_port`"),
    Key::port(
        Listener::EnrollProxy,
        "TCP port of an HTTP proxy whose only permitted target is the controller's enrolment service. \
         Devices that can reach only this broker use the proxy to \
         [join and renew their certificates](../operate/remote-sites.md#devices-join-and-renew-through-their-site).",
    ),
    Key::new(
        "enroll_proxy_daily_bytes",
        Kind::Size { min: ENROLL_PROXY_DAILY_BYTES_MIN, max: ENROLL_PROXY_DAILY_BYTES_MAX },
        Presence::Default("64MiB"),
        "Maximum number of bytes that the proxy on `enroll_proxy_port` transfers in 24 hours, counting both \
         directions. One client address may use a quarter of this limit.",
    ),
    Key::new(
        "hub_address",
        Kind::Text,
        Presence::Absent("the address in the broker's certificate"),
        "Address at which this broker contacts its controller, as `host:port`. Set it on a broker that has \
         [missed a move of the hub](../operate/remote-sites.md#a-machine-that-missed-the-move), and remove it \
         afterwards.",
    ),
    Key::new(
        "remote_status",
        Kind::Bool,
        FALSE,
        "If true, the controller's operator may read this broker's \
         [status, edges, routes and log](../operate/remote-sites.md#read-a-sites-status-and-log). These reports name \
         the clients of all tenants on this broker. The broker logs each request.",
    ),
    Key::new(
        "proxy",
        Kind::Proxy,
        Presence::Absent("all connections are direct"),
        "HTTP proxy for this broker's tunnels and for its requests to the controller. If the URL contains a user, \
         `proxy_password_file` is required. A broker ignores `HTTPS_PROXY` and `NO_PROXY`.",
    ),
    Key::new(
        "proxy_password_file",
        Kind::Path,
        Presence::Absent("no password"),
        "File with the password of the user in `proxy`, for Basic authentication. The broker rereads the file for each \
         connection.",
    ),
    Key::new(
        "no_proxy",
        Kind::Text,
        Presence::Absent("the proxy serves all hosts"),
        "Hosts that the broker dials directly, bypassing `proxy`. As in `NO_PROXY`, the value is a comma-separated \
         list of host names, IP addresses and network prefixes. A host name includes its subdomains.",
    ),
    Key::new(
        "ops_listen",
        Kind::Listen,
        Presence::Default("127.0.0.1:32080"),
        "Address and port on which the broker serves `/metrics`, `/healthz`, `/readyz` and the dashboard. Only the \
         dashboard requires an access key, and no traffic is encrypted, so use loopback or a private network. The \
         value `off` disables this listener.",
    ),
    Key::new(
        "state_dir",
        Kind::Path,
        Presence::Default("state"),
        "Directory for the operator's socket, and for data that must survive a restart.",
    ),
    Key::new(
        "stream_key_file",
        Kind::Path,
        Presence::Absent("`stream-key` in `state_dir`"),
        "File with the master key that encrypts stored streams. The home creates the file with mode 0600 before it \
         stores the first stream. Keep a copy of the key, separately from your backups, because the streams cannot be \
         read without it. In a cell, `glocal stream init` creates the file, and every broker needs a copy.",
    ),
    Key::new(
        "stream_ignore_replicas",
        Kind::Bool,
        FALSE,
        "If true, the store accepts streams with `num_replicas` above 1, although it keeps only one replica. Use this \
         setting for applications that were written for a nats-server cluster. Each response then lists `num_replicas` \
         under `glocal.ignored`. A cell always accepts such streams.",
    ),
    Key::new(
        "stream_store",
        Kind::Database,
        Presence::Absent("the embedded store in `state_dir`"),
        "URL of the database of this broker's cell. The database must be PostgreSQL 15 or later. The URL can list \
         several hosts, separated by commas, and the broker uses the host that accepts writes.\n\n\
         The URL must not contain a password. It may have the parameters `sslmode` (`require` or stricter), \
         `channel_binding` and `target_session_attrs`. The broker always verifies the database's certificate.",
    ),
    Key::new(
        "stream_store_ca",
        Kind::Path,
        Presence::Absent("required with `stream_store`"),
        "PEM file with the CAs that may issue the database's certificate. That certificate must name the host in the \
         URL. The file can be the whole CA list of a provider or of the system. A file without any CA must contain the \
         server's own certificate. Connections always use TLS 1.3, and the broker rereads the file for each \
         connection.",
    ),
    Key::new(
        "stream_store_password_file",
        Kind::Path,
        Presence::Absent("required with `stream_store`, unless the broker uses a client certificate"),
        "File whose first line is the password of the database role in `stream_store`. The file must not be accessible \
         to all users of the machine. The broker rereads the file for each connection.",
    ),
    Key::new(
        "stream_store_client_certificate",
        Kind::Path,
        Presence::Absent("none"),
        "PEM file with the client certificate that this broker presents to the database, followed by its chain. The \
         broker rereads the file for each connection.",
    ),
    Key::new(
        "stream_store_client_key_file",
        Kind::Path,
        Presence::Absent("required with `stream_store_client_certificate`"),
        "PEM file with the private key of `stream_store_client_certificate`. The file must not be accessible to all \
         users of the machine.",
    ),
    Key::new(
        "fabric_root",
        Kind::Path,
        Presence::Default("root.pem"),
        "PEM file with the trusted root certificates. The broker uses only those roots that the bundle also lists.",
    ),
    Key::new(
        "bundle",
        Kind::Path,
        Presence::Default("bundle.glocal"),
        "File with the bundle, the fabric's signed rules. The broker does not start without this file.",
    ),
    Key::new(
        "bundle_min_version",
        Kind::Integer { min: 0, max: u64::MAX },
        Presence::Default("0"),
        "Minimum version of the bundle. The broker refuses a bundle with a lower version.",
    ),
    Key::new(
        "node_certificate",
        Kind::Path,
        Presence::Default("node.pem"),
        "PEM file with this broker's certificate, followed by the CA of its region. To renew the certificate, replace \
         the file. A running broker loads the new certificate.",
    ),
    Key::new(
        "node_key",
        Kind::SecretPem { file_key: "node_key_file" },
        Presence::Default("node.key"),
        "Private key of `node_certificate`. The value is either the path of a PEM file or the PEM text itself. The \
         text form is for secret stores that set environment variables.",
    ),
    Key::new(
        "bundle_signing_key",
        Kind::SecretPem { file_key: "bundle_signing_key_file" },
        Presence::Absent("this broker does not sign bundles"),
        "Private key with which the broker renews the bundle automatically. If the bundle names this broker as its \
         re-signer, the broker signs the same contents again after half of the bundle's lifetime. The key can sign any \
         bundle, so only the broker's user may have access to its file.",
    ),
    Key::new(
        "bundle_signing_certificate",
        Kind::Path,
        Presence::Absent("this broker does not sign bundles"),
        "PEM file with the certificate of `bundle_signing_key`. The root must have issued the certificate for the \
         bundle's epoch.",
    ),
    Key::port(
        Listener::Enroll,
        "TCP port on which the [controller](../start/join.md) enrols brokers and clients, and renews their \
         certificates.",
    )
    .absent("this broker is not the controller"),
    Key::new(
        "fabric_dir",
        Kind::Path,
        Presence::Absent("this broker is not the controller"),
        "The controller's directory for the plan, the CAs and the tokens. The controller needs write access to it.",
    ),
    Key::new(
        "log_format",
        Kind::Choice(&["text", "json"]),
        Presence::Default("text"),
        "Format of the log. `text` is for people. `json` writes one object per line, for programs.",
    ),
    Key::new(
        "log_level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        Presence::Default("info"),
        "Lowest severity that the broker logs.",
    ),
    Key::new(
        "lame_duck_ms",
        Kind::Duration { unit: MILLISECOND, max: STOP_WAIT_MS_MAX },
        Presence::Default("2000"),
        "Time in milliseconds that a stopping broker gives its clients and bridges to disconnect.",
    ),
    Key::new(
        "drain_ms",
        Kind::Duration { unit: MILLISECOND, max: STOP_WAIT_MS_MAX },
        Presence::Default("20000"),
        "Maximum time in milliseconds that a stopping broker waits after `lame_duck_ms`, until its subscribers and \
         other brokers have the messages that it has accepted. An idle broker stops at once.",
    ),
    Key::new(
        "tenant_messages_per_s",
        MESSAGES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Maximum number of messages per second that each tenant may publish through this broker. The setting can lower \
         the limits in the bundle, but cannot raise them.",
    ),
    Key::new(
        "tenant_bytes_per_s",
        BYTES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Like `tenant_messages_per_s`, but in bytes per second. The broker counts subjects, reply subjects, headers \
         and payloads.",
    ),
    Key::new(
        "session_messages_per_s",
        MESSAGES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Maximum number of messages per second that each session may publish. The setting can lower the limits in the \
         bundle, but cannot raise them. Above the limit, the broker \
         [refuses the message or makes the publisher wait](scheduling.md#rate-limits-for-publishers).",
    ),
    Key::new(
        "session_bytes_per_s",
        BYTES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Like `session_messages_per_s`, but in bytes per second. The broker counts subjects, reply subjects, headers \
         and payloads.",
    ),
    Key::new(
        "memory_bytes",
        MEMORY_BYTES,
        Presence::Absent("a quarter of the machine's memory"),
        "Memory limit of this broker, in bytes. The limit covers queued messages, sessions, subscriptions, handshakes \
         and the store. When this memory is nearly used up, the broker treats the queues of the tenants that use the \
         most as full. Allow the process 1.15 times this limit, plus 64 MiB. See [Memory](scheduling.md#memory).",
    ),
    Key::new(
        "tenant_memory_bytes",
        MEMORY_BYTES,
        Presence::Absent("half of `memory_bytes`"),
        "Memory limit for the queues of each tenant, in bytes. Above this limit, the broker treats the tenant's \
         largest queues as full.",
    ),
    Key::new(
        "ready_file",
        Kind::Path,
        Presence::Absent("no file is written"),
        "JSON file that lists the ports that the broker has bound. The broker writes the file atomically once it is \
         ready.",
    ),
    Key::new(
        "runtime_threads",
        Kind::Integer { min: 0, max: RUNTIME_THREADS_MAX },
        Presence::Default("0"),
        "Number of worker threads for sessions and the broker's own tasks. 0 means one per core.",
    ),
    Key::new(
        "bridge_threads",
        Kind::Integer { min: 0, max: RUNTIME_THREADS_MAX },
        Presence::Default("0"),
        "Number of threads for bridges. Bridges do not share the threads of sessions, so a flood from clients does not \
         slow them down. 0 means one thread for every two cores.",
    ),
    Key::new(
        "bridge_grace_ms",
        Kind::Duration { unit: MILLISECOND, max: BRIDGE_GRACE_MS_MAX },
        Presence::Default("0"),
        "Additional time in milliseconds that the broker waits before it routes around a silent edge, and before it \
         closes the edge's bridge. Raise the time at both ends if an overloaded machine loses its bridges, and with \
         them the `live` and `tele` messages in transit. A failover then takes longer by the same time.",
    ),
    Key::new(
        "busy_poll_us",
        Kind::Duration { unit: MICROSECOND, max: BUSY_POLL_US_MAX },
        Presence::Default("0"),
        "Time in microseconds that a worker thread polls for a client's next message before it sleeps. The thread \
         polls only for clients that usually send again as soon as they receive a response.\n\n\
         Polling halves the latency of requests if the broker has dedicated cores. The value 100 suits clients on a \
         nearby network. The value 0 disables polling. Use 0 if clients run on the same cores as the broker.",
    ),
    Key::new(
        "edges",
        Kind::Tables { header: "edges", keys: EDGE_KEYS },
        Presence::Absent("the broker's edges in the bundle"),
        "Edges from this broker to other brokers, with one `[[edges]]` table for each. Only a TOML file can contain \
         these tables.\n\n\
         Without any such table, the broker uses all its edges in the bundle, with all tenants that the bundle \
         allows. It accepts the bridges of these edges, and dials `global_controller_host` if that is set.\n\n\
         A list of edges disables every edge that it omits, and `edges = []` disables them all. So if you only want \
         to limit a rate, [set it in the plan](../operate/edges.md#set-the-rates).",
    ),
];

/// Settings of one `[[edges]]` table.
pub(super) const EDGE_KEYS: &[Key] = &[
    Key::new(
        "name",
        Kind::Label,
        Presence::Required,
        "Name of the edge, as in the bundle. The name must be unique in the file.",
    ),
    Key::new(
        "peer",
        Kind::Node,
        Presence::Required,
        "Broker at the other end of the edge, as `<region>/<name>`. The peer's certificate must contain this name.",
    ),
    Key::new(
        "addresses",
        Kind::Addresses,
        Presence::Default(""),
        "Addresses of the peer. Write `host:port` for its `bridge_port`, and `tcp://host:port` for a \
         [tunnel](../operate/firewalls.md) to its `single_port`. The broker tries the addresses of each kind in turn, \
         and gives each attempt a head start of 250 ms. Leave the list empty if only the peer dials.",
    ),
    Key::new(
        "tenants",
        Kind::Globs,
        Presence::Default("*"),
        "Tenants that this broker allows on the edge. Each entry is a tenant id, a prefix such as `acme-*`, or `*`. \
         The bundle must also allow these tenants. With an empty list, the edge carries no tenant.",
    ),
    Key::new(
        "mode",
        Kind::Choice(&["shared", "dedicated"]),
        Presence::Default("shared"),
        "With `shared`, all tenants share one connection. With `dedicated`, each tenant gets its own connection, and a \
         further connection carries the brokers' own traffic. Both ends of an edge must use the same mode.",
    ),
    Key::new(
        "rate",
        Kind::Rate,
        Presence::Absent("no rate limit"),
        "Maximum rate at which this broker sends on the edge, such as `100 Mbit/s`. A plain number means bits per \
         second. If the plan also sets a rate, the lower rate applies.\n\n\
         Choose a rate two per cent below the capacity of the link. Messages then queue in the broker, which shares \
         the link fairly, instead of in the network's buffers.",
    ),
    Key::new(
        "tenant_rate",
        Kind::Rate,
        Presence::Absent("no rate limit"),
        "Maximum rate of each tenant on the edge, even if the edge is otherwise idle. The setting can lower two limits \
         in the plan, but cannot raise them: the tenant's `edge_bytes_per_s`, and the edge's `tenant_rate`.",
    ),
    Key::new(
        "metric",
        Kind::Integer { min: 0, max: u32::MAX as u64 },
        Presence::Default("0"),
        "Routing cost that the broker adds to the measured cost of the edge. Routes prefer edges with a lower cost. If \
         the plan also sets a metric, the higher metric applies.",
    ),
    Key::new(
        "lane_bytes",
        Kind::Size { min: EDGE_LANE_BYTES_MIN as u64, max: EDGE_LANE_BYTES_MAX as u64 },
        Presence::Default("8388608"),
        "Maximum size of one lane, in bytes. A lane is the queue for one class of one tenant. A `live` lane may hold \
         eight times as much, so that bursts arrive whole. The class decides \
         [what happens when a lane is full](../concepts/mesh.md#backpressure-what-waits-and-what-is-dropped).",
    ),
    Key::new(
        "queue_bytes",
        Kind::Size { min: EDGE_LANE_BYTES_MIN as u64, max: EDGE_BYTES_MAX as u64 },
        Presence::Default("16777216"),
        "Total size of the edge's lanes from which [the edge is full](scheduling.md#full-edges), in bytes. The value must \
         be at least `lane_bytes`. A full edge accepts messages only from tenants that are below their part of this \
         size. The class `live` is exempt.",
    ),
    Key::new(
        "certificates",
        Kind::Tables { header: "edges.certificates", keys: CERTIFICATE_KEYS },
        Presence::Default(""),
        "Certificates that this broker presents on the connections of individual tenants, if `mode = \"dedicated\"`. \
         Write one `[[edges.certificates]]` table for each such tenant. The connections of all other tenants use \
         `node_certificate`.",
    ),
];

/// Settings of one `[[edges.certificates]]` table.
const CERTIFICATE_KEYS: &[Key] = &[
    Key::new(
        "tenant",
        Kind::Tenant,
        Presence::Required,
        "Tenant whose connection uses the certificate. A tenant can appear only once for each edge.",
    ),
    Key::new(
        "certificate",
        Kind::Path,
        Presence::Required,
        "PEM file with the certificate chain, leaf first. Like `node_certificate`, the certificate names this broker \
         and is issued by the region's CA. However, its `O` is the tenant. `glocal pki issue --dedicated` issues such \
         a certificate. The broker rereads the file for each connection.",
    ),
    Key::new("key", Kind::Path, Presence::Required, "PEM file with the certificate's private key."),
];
