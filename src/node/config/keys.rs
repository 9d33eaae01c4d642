//! Table of all configuration keys, with their kinds, defaults and documentation.
//!
//! Checks, suggestions and `docs/reference/configuration.md` all use this table, so they always agree.

use glocal_core::limits::{
    EDGE_LANE_BYTES_MAX, EDGE_LANE_BYTES_MIN, MEMORY_BYTES_MAX, RATE_BYTES_MAX, RATE_MESSAGES_MAX,
};
use glocal_core::listener::Listener;
use glocal_settings::units::{MICROSECOND, MILLISECOND};

use super::schema::{Key, Kind, Presence, has_all_listeners};
use crate::limits::{BRIDGE_GRACE_MS_MAX, MEMORY_BYTES_MIN, MQTT_RECORD_BYTES_DEFAULT};

/// Highest configurable limit for all lanes of an edge together, in bytes.
const EDGE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Longest lame-duck time, in milliseconds: a shutdown ends within ten minutes.
const LAME_DUCK_MS_MAX: u64 = 600_000;
/// Maximum number of worker threads that a configuration may set.
const RUNTIME_THREADS_MAX: u64 = 1_024;
/// Longest configurable time of busy polling for a client's next message, in microseconds. For slower clients, sleep is better.
const BUSY_POLL_US_MAX: u64 = 1_000;
/// Longest configurable wait for a NATS client to begin with TLS, in milliseconds. Then the broker sends INFO in clear. Clients
/// that expect INFO first wait as long, and give up after 2 s.
const NATS_TLS_FIRST_MS_MAX: u64 = 1_500;
/// Highest value of `mqtt_record_bytes`: the limit of TLS.
const MQTT_RECORD_BYTES_MAX: usize = 16 * 1024;
/// Lowest value of `enroll_proxy_daily_bytes`. A quarter of it is enough for a join and a few renewals.
const ENROLL_PROXY_DAILY_BYTES_MIN: u64 = 1024 * 1024;
/// Highest value of `enroll_proxy_daily_bytes`.
const ENROLL_PROXY_DAILY_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;

/// Variables that begin with `GLOCAL_` but are not configuration keys, with their descriptions.
pub const OTHER_VARIABLES: &[(&str, &str)] = &[
    ("GLOCAL_BACKUP_KEY", "key for `backup` and `restore`, in place of `--key-file`"),
    ("GLOCAL_CERT", "certificate file for client commands"),
    ("GLOCAL_CLOCK_RESTORED", "file in which the package records that it has restored the clock at boot"),
    ("GLOCAL_CONFIG_DIR", "directory for the saved contexts of client commands"),
    ("GLOCAL_CONTEXT", "saved context for client commands"),
    ("GLOCAL_DIR", "directory of this machine's broker, for `init`, `join` and the commands of operators"),
    ("GLOCAL_KEY", "private key file for client commands"),
    ("GLOCAL_LOG", "log filter directives; they take precedence over `log_level`"),
    ("GLOCAL_ROOT", "root certificate file for client commands"),
    ("GLOCAL_SERVER", "broker address for client commands"),
    ("GLOCAL_SITE", "site for the commands `stream`, `kv` and `object`"),
    ("GLOCAL_AUDIT", "debug builds only: `1` recounts the store with each commit, and panics at a wrong count"),
    ("GLOCAL_GUARDS_BUILD", "test builds only: compiles the switches for guards"),
    ("GLOCAL_GUARDS_OFF", "test builds only: guards to switch off"),
];

const SET_PORT: Kind = Kind::Integer { min: 1, max: 65_535 };
const MESSAGES_PER_S: Kind = Kind::Integer { min: 1, max: RATE_MESSAGES_MAX };
const BYTES_PER_S: Kind = Kind::SizePerSecond { max: RATE_BYTES_MAX };
const MEMORY_BYTES: Kind = Kind::Size { min: MEMORY_BYTES_MIN as u64, max: MEMORY_BYTES_MAX as u64 };
const FALSE: Presence = Presence::Default("false");
const TRUE: Presence = Presence::Default("true");

const _: () = assert!(has_all_listeners(KEYS), "a listener lacks its `Key::port` in `KEYS`");

/// All top-level keys, in the order of `docs/reference/configuration.md`, which puts Cresco's last.
pub const KEYS: &[Key] = &[
    Key::new("regionname", Kind::Label, Presence::Required, "Region of the broker: the `OU=` of its certificate.")
        .cresco(),
    Key::new("agentname", Kind::Label, Presence::Required, "Name of the broker: the `CN=` of its certificate.")
        .cresco(),
    Key::new(
        "is_global",
        Kind::Bool,
        FALSE,
        "The broker connects regions. Exactly one of `is_global`, `is_region` and `is_agent` must be true.",
    )
    .cresco(),
    Key::new("is_region", Kind::Bool, FALSE, "The broker serves one region.").cresco(),
    Key::new(
        "is_agent",
        Kind::Bool,
        FALSE,
        "The broker is a leaf, below the broker of a region. Clients do not need a \
         configuration file.",
    )
    .cresco(),
    Key::new(
        "tenant_id",
        Kind::Tenant,
        Presence::Default("default"),
        "Tenant of the operator on the broker's local socket. It does not affect messages, advisories or clients: \
         certificates contain the tenants of clients.",
    )
    .cresco(),
    Key::new(
        "tenant_id_form",
        Kind::Choice(&["plain", "opaque"]),
        Presence::Default("plain"),
        "`plain`: the tenant id is the `O=` of the certificate. `opaque`: the tenant id is a keyed hash of the `O=`. \
         This is refused, because brokers see the `O=`: [give the tenant an opaque id](../start/join.md#hide-the-name-of-a-tenant) instead.",
    ),
    Key::new(
        "tenant_namespacing",
        Kind::Bool,
        TRUE,
        "`true`: each tenant has its own namespace of destinations, and a name such as `orders.new` belongs to the \
         tenant of the caller. `false`: names are flat, and Cresco's rules for flat names apply. See \
         [Names](#names).",
    )
    .cresco(),
    Key::new(
        "transition",
        Kind::Bool,
        FALSE,
        "Accept flat and namespaced names together, and map flat names to the tenant of the caller. With \
         `transition = true`, `tenant_namespacing` has no effect, so that it can be changed at any time during a \
         migration.",
    ),
    Key::new(
        "strict",
        Kind::Bool,
        FALSE,
        "Refuse the flat names that `transition` would map: the last step of a migration. It cannot be combined with \
         `transition = true` or `tenant_namespacing = false`.",
    ),
    Key::new(
        "broker_security_enabled",
        Kind::Bool,
        TRUE,
        "`false`: the broker does not check the tenants' own rules and the owners of inboxes. This is accepted only \
         if the bundle has one tenant besides superusers. The broker warns of it at start.",
    )
    .cresco(),
    Key::new(
        "broker_require_client_auth",
        Kind::Bool,
        TRUE,
        "Clients must present a certificate. `false` requires `anonymous_tenant`. Invalid certificates are refused in \
         both cases.",
    )
    .cresco(),
    Key::new(
        "anonymous_tenant",
        Kind::Tenant,
        Presence::Absent("clients without a certificate are refused"),
        "Tenant of clients without a certificate, if `broker_require_client_auth = false`. The plan must give it \
         `regions = []` and no `ca`, and it cannot be a superuser tenant. The broker warns of it at start.",
    ),
    Key::new(
        "broker_superuser_tenants",
        Kind::Tenants,
        Presence::Absent("the bundle's superuser tenants"),
        "Restricts the bundle's superuser tenants to the tenants in this list. It cannot add any. With an empty list, \
         this broker has no superusers.",
    )
    .cresco(),
    Key::new(
        "broker_shared_destinations",
        Kind::Names,
        Presence::Default(""),
        "Names that all tenants share, each with all names below it: `global.event` includes `global.event.3`. They \
         are shared at this broker. Other brokers get these messages only over edges whose `tenants` in the plan \
         contain the reserved id `tn-shared`.",
    )
    .cresco(),
    Key::new(
        "broker_cross_tenant_sinks",
        Kind::Sinks,
        Presence::Default(""),
        "Rights of tenants on names of other tenants, at this broker only: `src->dst[:write|read|any]`. `src` is a \
         pattern for tenant ids, `dst` one for names. In both, `*` stands for any characters, also dots, and `?` for \
         one. The default access is `write`. Example: `*->T.billing.*:write`. For the whole fabric, use `[[grant]]` \
         in the plan.",
    )
    .cresco(),
    Key::new("broker_security_log_allow", Kind::Bool, FALSE, "Log ALLOW decisions as well as DENY decisions.").cresco(),
    Key::new(
        "security_regional_ca",
        Kind::Bool,
        TRUE,
        "Allows this broker to issue certificates with the CAs of regions. With `false`, `enroll_port` is refused.",
    )
    .cresco(),
    Key::new(
        "global_controller_host",
        Kind::Host,
        Presence::Absent("each edge has its own addresses"),
        "Host of the global broker. With `global_controller_port`, it is the address of the one edge without \
         `addresses`, or of the broker's edge in the bundle if there are no `[[edges]]`.",
    )
    .cresco(),
    Key::new(
        "global_controller_port",
        SET_PORT,
        Presence::Default("32010"),
        "`bridge_port` (UDP) of the global broker. Cresco has its discovery port here, 32005, which does not exist in \
         Glocal.",
    )
    .cresco(),
    Key::new(
        "listen_address",
        Kind::Ip,
        Presence::Default("::"),
        "Local address of all ports except `ops_listen`. `::` means all addresses, IPv4 and IPv6; `0.0.0.0` means all \
         IPv4 addresses. The broker also dials over UDP from this address, so it must allow the IP family of its \
         peers.",
    ),
    Key::port(Listener::Native, "TCP port of native sessions over TLS.").cresco(),
    Key::port(Listener::Quic, "UDP port of native sessions over QUIC."),
    Key::port(Listener::Bridge, "UDP port of bridges from other brokers."),
    Key::port(Listener::Nats, "TCP port of the NATS protocol over mutual TLS. NATS clients use 4222 by default.")
        .absent("no NATS listener"),
    Key::new(
        "nats_tls_first_ms",
        Kind::Duration { unit: MILLISECOND, max: NATS_TLS_FIRST_MS_MAX },
        Presence::Default("50"),
        "Time in milliseconds that the broker waits on `nats_port` for a TLS handshake before it sends `INFO` in \
         clear text. Clients in TLS-first mode fail if they begin later. All other clients wait this long for `INFO` \
         on each connection.",
    ),
    Key::port(Listener::NatsWs, "TCP port of the NATS protocol over WebSocket and mutual TLS.")
        .absent("no NATS listener over WebSocket"),
    Key::new(
        "nats_ws_allowed_origins",
        Kind::Origins,
        Presence::Default(""),
        "Origins of web pages that may open the WebSocket with the browser's certificate. A request without an \
         `Origin` header does not come from a web page and is accepted.",
    ),
    Key::port(Listener::Http, "TCP port of [HTTP/JSON](../develop/http.md) over mutual TLS.")
        .absent("no listener for HTTP clients"),
    Key::new(
        "http_allowed_origins",
        Kind::Origins,
        Presence::Default(""),
        "Origins of web pages that may use `http_port` with the browser's certificate.",
    ),
    Key::port(Listener::Mqtt, "TCP port of [MQTT](../develop/mqtt.md) over mutual TLS. MQTT clients use 8883 by default.")
        .absent("no listener for MQTT clients"),
    Key::new(
        "mqtt_tls12",
        Kind::Bool,
        FALSE,
        "If true, `mqtt_port` also accepts TLS 1.2, for devices that lack 1.3. Such a handshake shows the device's \
         certificate, and so its tenant, to the network. A change applies to new connections.",
    ),
    Key::new(
        "mqtt_tls12_without_ems",
        Kind::Bool,
        FALSE,
        "If true together with `mqtt_tls12`, TLS 1.2 needs no extended master secret (RFC 7627), which BearSSL lacks. \
         [MQTT clients](../develop/mqtt.md#tls) has the risk. A change applies to new connections.",
    ),
    Key::new(
        "mqtt_record_bytes",
        Kind::Size { min: MQTT_RECORD_BYTES_DEFAULT as u64, max: MQTT_RECORD_BYTES_MAX as u64 },
        Presence::Default("4KiB"),
        "Size of the largest TLS record that `mqtt_port` sends, in bytes. Larger records make bursts cheaper for the \
         broker and its subscribers. Raise it only if each device has a buffer of that size, or asks for smaller records. \
         A change needs a restart. Example: `mqtt_record_bytes = \"16KiB\"`.",
    ),
    Key::port(
        Listener::Single,
        "TCP port, usually 443, that serves [tunnels](../operate/firewalls.md) of other brokers, native sessions and, on the \
         controller, enrolment.",
    )
    .absent("only a controller takes tunnels, on `enroll_port`"),
    Key::port(
        Listener::EnrollProxy,
        "TCP port of an HTTP proxy that leads only to the controller's enrolment. \
         [Devices that reach only this broker](../operate/remote-sites.md#devices-join-and-renew-through-their-site) join and \
         renew through it.",
    ),
    Key::new(
        "enroll_proxy_daily_bytes",
        Kind::Size { min: ENROLL_PROXY_DAILY_BYTES_MIN, max: ENROLL_PROXY_DAILY_BYTES_MAX },
        Presence::Default("64MiB"),
        "Bytes that `enroll_proxy_port` passes in 24 hours, in both directions together. One address may use a quarter.",
    ),
    Key::new(
        "controller_address",
        Kind::Text,
        Presence::Absent("the address in the broker's certificate"),
        "`host:port` at which this broker calls its controller. Set it on a broker that has \
         [missed a move of the hub](../operate/remote-sites.md#move-the-hub), and remove it afterwards.",
    ),
    Key::new(
        "remote_status",
        Kind::Bool,
        FALSE,
        "If true, the controller's operator may [read this broker's status, edges, routes and log](../operate/remote-sites.md#read-a-sites-status-and-log). \
         They name the clients of all its tenants. The broker logs each request.",
    ),
    Key::new(
        "proxy",
        Kind::Proxy,
        Presence::Absent("all connections are direct"),
        "HTTP proxy for this broker's tunnels and for its calls to the controller. A user in the URL needs \
         `proxy_password_file`. A broker ignores `HTTPS_PROXY` and `NO_PROXY`.",
    ),
    Key::new(
        "proxy_password_file",
        Kind::Path,
        Presence::Absent("no password"),
        "File with the password of the user in `proxy`, for Basic authentication. Each connection reads it again.",
    ),
    Key::new(
        "no_proxy",
        Kind::Text,
        Presence::Absent("the proxy serves all hosts"),
        "Hosts that are dialled without `proxy`, as in `NO_PROXY`: names with their subdomains, IP addresses and \
         prefixes, separated by commas.",
    ),
    Key::new(
        "ops_listen",
        Kind::Listen,
        Presence::Default("127.0.0.1:32080"),
        "Address and port of `/metrics`, `/healthz` and `/readyz`, and of the web page. Only the page needs \
         a key, and nothing is encrypted, so use loopback or a private network. `off` disables them.",
    ),
    Key::new(
        "state_dir",
        Kind::Path,
        Presence::Default("state"),
        "Directory of the operators' socket and of data that must survive a restart.",
    ),
    Key::new(
        "stream_key_file",
        Kind::Path,
        Presence::Absent("`stream-key` in `state_dir`"),
        "Master key that encrypts stored streams. The home creates it with mode 0600 before it stores the first \
         stream. Keep a copy, apart from backups: nothing can be read without it. In a cell, `glocal stream init` \
         creates it, and every broker needs a copy.",
    ),
    Key::new(
        "stream_ignore_replicas",
        Kind::Bool,
        FALSE,
        "If true, the store accepts streams with `num_replicas` above 1 although it has one copy, for programs that were \
         written for a cluster of nats-server. Each answer names the setting under `glocal.ignored`. A cell always accepts them.",
    ),
    Key::new(
        "stream_store",
        Kind::Database,
        Presence::Absent("the embedded store in `state_dir`"),
        "Database of this broker's cell: PostgreSQL 15 or later. Several hosts are separated by commas, and the one that \
         accepts writes is used. The URL has no password. It may have the parameters `sslmode` (`require` or \
         stricter), `channel_binding` and `target_session_attrs`. The certificate is always verified.",
    ),
    Key::new(
        "stream_store_ca",
        Kind::Path,
        Presence::Absent("required with `stream_store`"),
        "PEM file of the CAs that may issue the database's certificate, which must name the host of the URL. It may be \
         a provider's or the system's whole list. A file without a CA must have the server's own certificate. \
         Connections always use TLS 1.3. Each one reads the file again.",
    ),
    Key::new(
        "stream_store_password_file",
        Kind::Path,
        Presence::Absent("required with `stream_store`, unless it has a client certificate"),
        "File whose first line is the password of the role in `stream_store`. It must not be open to everybody. Each \
         connection reads it again.",
    ),
    Key::new(
        "stream_store_client_certificate",
        Kind::Path,
        Presence::Absent("none"),
        "PEM file of the certificate that this broker shows to the database, followed by its chain. Each connection \
         reads it again.",
    ),
    Key::new(
        "stream_store_client_key_file",
        Kind::Path,
        Presence::Absent("required with `stream_store_client_certificate`"),
        "PEM file of the private key of that certificate. It must not be open to everybody.",
    ),
    Key::new(
        "fabric_root",
        Kind::Path,
        Presence::Default("root.pem"),
        "PEM file of the trusted root certificates. Only those that the bundle lists count.",
    ),
    Key::new(
        "bundle",
        Kind::Path,
        Presence::Default("bundle.glocal"),
        "File of the signed bundle. The broker does not start without it.",
    ),
    Key::new(
        "bundle_min_version",
        Kind::Integer { min: 0, max: u64::MAX },
        Presence::Default("0"),
        "Minimum version of the bundle. Bundles with a lower version are refused.",
    ),
    Key::new(
        "node_certificate",
        Kind::Path,
        Presence::Default("node.pem"),
        "PEM chain of this broker: its own certificate, then the CA of its region. To renew it, replace the file: a \
         running broker loads the new certificate.",
    ),
    Key::new(
        "node_key",
        Kind::SecretPem { file_key: "node_key_file" },
        Presence::Default("node.key"),
        "Private key of `node_certificate`: the path of a PEM file, or the PEM text itself, for secret stores that \
         set environment variables.",
    ),
    Key::new(
        "bundle_signing_key",
        Kind::SecretPem { file_key: "bundle_signing_key_file" },
        Presence::Absent("this broker does not sign bundles"),
        "Private key for automatic renewal of the bundle. If the bundle names this broker as its re-signer, the broker \
         signs the same contents again after half of the bundle's validity period. The key can sign any bundle, so \
         only the broker's user may have access to its file.",
    ),
    Key::new(
        "bundle_signing_certificate",
        Kind::Path,
        Presence::Absent("this broker does not sign bundles"),
        "PEM certificate of `bundle_signing_key`, issued by the root for the bundle's epoch.",
    ),
    Key::port(
        Listener::Enroll,
        "TCP port on which the [controller](../start/join.md) enrols brokers and clients, and renews their certificates.",
    )
    .absent("this broker is not the controller"),
    Key::new(
        "fabric_dir",
        Kind::Path,
        Presence::Absent("this broker is not the controller"),
        "Directory with the plan, the CAs and the tokens. The controller must be able to write there.",
    ),
    Key::new(
        "log_format",
        Kind::Choice(&["text", "json"]),
        Presence::Default("text"),
        "`text` is for humans, `json` for programs: one object per line.",
    ),
    Key::new(
        "log_level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        Presence::Default("info"),
        "Least severe level in the log.",
    ),
    Key::new(
        "lame_duck_ms",
        Kind::Duration { unit: MILLISECOND, max: LAME_DUCK_MS_MAX },
        Presence::Default("2000"),
        "Time in milliseconds that clients and bridges have to disconnect when the broker shuts down.",
    ),
    Key::new(
        "tenant_messages_per_s",
        MESSAGES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Maximum number of messages per second that each tenant may publish through this broker. It can lower the \
         bundle's limits, but not raise them.",
    ),
    Key::new(
        "tenant_bytes_per_s",
        BYTES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Like `tenant_messages_per_s`, in bytes of names, reply subjects, headers and payloads.",
    ),
    Key::new(
        "session_messages_per_s",
        MESSAGES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Maximum number of messages per second that each session may publish. It can lower the bundle's limits, but \
         not raise them.",
    ),
    Key::new(
        "session_bytes_per_s",
        BYTES_PER_S,
        Presence::Absent("the bundle's limits apply"),
        "Like `session_messages_per_s`, in bytes of names, reply subjects, headers and payloads.",
    ),
    Key::new(
        "memory_bytes",
        MEMORY_BYTES,
        Presence::Absent("a quarter of the machine's memory"),
        "Memory limit of this broker, in bytes, for queued messages, sessions, subscriptions, handshakes and the \
         store. When this memory is nearly full, the queues of the tenants that use most of it count as full. Give the \
         process 1.15 times as much, and 64 MiB more.",
    ),
    Key::new(
        "tenant_memory_bytes",
        MEMORY_BYTES,
        Presence::Absent("half of `memory_bytes`"),
        "Memory limit for the queues of each tenant, in bytes. Above this limit, the tenant's largest queues count as \
         full.",
    ),
    Key::new(
        "ready_file",
        Kind::Path,
        Presence::Absent("no file is written"),
        "JSON file with the bound ports. The broker writes it atomically when it is ready.",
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
        "Number of threads for bridges. They are separate from the threads of sessions, so that a flood from clients \
         does not slow down bridges. 0 means one for every two cores.",
    ),
    Key::new(
        "bridge_grace_ms",
        Kind::Duration { unit: MILLISECOND, max: BRIDGE_GRACE_MS_MAX },
        Presence::Default("0"),
        "Further time in milliseconds before routes avoid a silent edge, and before its bridge is closed. Raise it at both ends if an \
         overloaded machine loses its bridges, and with them the `live` and `tele` messages on their way. A failover \
         takes that much longer.",
    ),
    Key::new(
        "busy_poll_us",
        Kind::Duration { unit: MICROSECOND, max: BUSY_POLL_US_MAX },
        Presence::Default("0"),
        "Time in microseconds that a worker thread polls for the next message of a client before it sleeps. It only \
         polls for clients that usually continue as soon as they have an answer. This halves the latency of requests \
         if the broker has cores of its own; 100 suits clients on a near network. 0 disables polling: use it if \
         clients share the broker's cores.",
    ),
    Key::new(
        "edges",
        Kind::Tables { header: "edges", keys: EDGE_KEYS },
        Presence::Absent("the broker's edges in the bundle"),
        "Edges of this broker to other brokers, one `[[edges]]` table for each. They can only be given in a TOML file. \
         Without them, the broker uses all its edges of the bundle, with all tenants that the bundle allows: it \
         accepts their bridges, and dials `global_controller_host` if it is set. `edges = []` means no edges. \
         A list disables the edges that it omits, so set rates [in the plan](../operate/edges.md).",
    ),
];

/// Keys of one `[[edges]]` table.
pub(super) const EDGE_KEYS: &[Key] = &[
    Key::new("name", Kind::Label, Presence::Required, "Name of the edge, as in the bundle. Unique in the file."),
    Key::new(
        "peer",
        Kind::Node,
        Presence::Required,
        "Broker at the other end, `<region>/<name>`. Its certificate must contain this name.",
    ),
    Key::new(
        "addresses",
        Kind::Addresses,
        Presence::Default(""),
        "Addresses of the peer: `host:port` for its `bridge_port`, and `tcp://host:port` for a [tunnel](../operate/firewalls.md) \
         to its `single_port`. The broker tries those of one kind in turn, each with a head start of 250 ms. Leave the \
         list empty if only the peer dials.",
    ),
    Key::new(
        "tenants",
        Kind::Globs,
        Presence::Default("*"),
        "Tenants that this broker allows on the edge: ids, prefixes such as `acme-*`, or `*`. The bundle must allow \
         them, too. With an empty list, the edge carries no tenant.",
    ),
    Key::new(
        "mode",
        Kind::Choice(&["shared", "dedicated"]),
        Presence::Default("shared"),
        "`shared`: one connection for all tenants. `dedicated`: one connection for each tenant, and one for \
         the brokers themselves. Both ends of an edge must have the same mode.",
    ),
    Key::new(
        "rate",
        Kind::Rate,
        Presence::Absent("no shaping"),
        "Maximum rate at which this broker sends on the edge, such as `100 Mbit/s`, or a number of bits per second. \
         Choose a rate two per cent below the capacity of the link. Messages then wait in the broker, which shares \
         the link fairly, and not in the queues of the network. \
         If the plan also sets a rate, the lower one applies.",
    ),
    Key::new(
        "tenant_rate",
        Kind::Rate,
        Presence::Absent("no cap"),
        "Maximum rate of each tenant on the edge, even if the edge is otherwise idle. It can lower `edge_bytes_per_s` \
         of the tenant in the plan, but not raise it. \
         The same holds for the edge's `tenant_rate` in the plan.",
    ),
    Key::new(
        "metric",
        Kind::Integer { min: 0, max: u32::MAX as u64 },
        Presence::Default("0"),
        "Number that is added to the measured cost of the edge. Routes prefer edges with a lower cost. \
         If the plan also sets a metric, the higher one applies.",
    ),
    Key::new(
        "lane_bytes",
        Kind::Size { min: EDGE_LANE_BYTES_MIN as u64, max: EDGE_LANE_BYTES_MAX as u64 },
        Presence::Default("8388608"),
        "Maximum size of one lane in bytes. A lane is the queue of one class of one tenant. The class determines the \
         effect of a full lane.",
    ),
    Key::new(
        "queue_bytes",
        Kind::Size { min: EDGE_LANE_BYTES_MIN as u64, max: EDGE_BYTES_MAX as u64 },
        Presence::Default("16777216"),
        "Maximum size of all lanes of the edge together in bytes, at least `lane_bytes`. When this limit is reached, \
         the tenant that exceeds its share most loses messages first.",
    ),
    Key::new(
        "certificates",
        Kind::Tables { header: "edges.certificates", keys: CERTIFICATE_KEYS },
        Presence::Default(""),
        "Certificates of this broker for the connections of individual tenants, if `mode = \"dedicated\"`: one \
         `[[edges.certificates]]` table for each. The connections of all other tenants use `node_certificate`.",
    ),
];

/// Keys of one `[[edges.certificates]]` table.
const CERTIFICATE_KEYS: &[Key] = &[
    Key::new("tenant", Kind::Tenant, Presence::Required, "Tenant of the connection. Unique for each edge."),
    Key::new(
        "certificate",
        Kind::Path,
        Presence::Required,
        "PEM chain, leaf first. Like `node_certificate`, it names this broker and is issued by the CA of its region, \
         but its `O` is the tenant. `glocal pki issue --dedicated` issues such a certificate. The broker reads the \
         file again for each connection.",
    ),
    Key::new("key", Kind::Path, Presence::Required, "PEM file of the certificate's private key."),
];
