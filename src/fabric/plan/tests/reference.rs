//! The table of all keys of a plan, from which `docs/reference/plan.md` is made. Tests compare its keys, defaults and ranges with the parser.

use std::fmt::Write as _;

use super::{Omitted, Plan};

/// Name, value, default and meaning of a key. A default in backticks is TOML.
type Key = [&'static str; 4];

const REQUIRED: &str = "required";
/// Values for which the document takes the range from the parser.
const NUMBER: &str = "number";
const BROKER: &str = "name of a `[[node]]`";

/// Name, purpose and keys of each table.
#[rustfmt::skip]
const TABLES: &[(&str, &str, &[Key])] = &[
    ("", "These keys come before the first table.", &[
        ["fabric", "name", REQUIRED, "Name of the fabric, in its root certificate and its bundle."],
        ["operator", "name", REQUIRED, "Organisation (`O=`) in the certificates of brokers."],
        ["superusers", "list of tenants", "`[]`", "Tenants whose clients may read and write for every tenant."],
        ["max_payload", NUMBER, "`\"1 MiB\"`", "Largest payload of a message. `glocal init` writes 2 MiB."],
        ["leaf_days", NUMBER, "`90`", "Validity of the certificates of brokers and clients. `away_days` can raise the default."],
        ["leaf_days_max", NUMBER, "the value of `leaf_days`", "Longest validity that a token can give to [a device that cannot renew](../operate/device-certificates.md#long-lived-certificates)."],
        ["bundle_days", NUMBER, "`30`", "Validity of the bundle. `away_days` can raise the default."],
        ["away_days", NUMBER, "none; the other defaults allow 14",
         "[Longest cut](../operate/fabric.md#allow-long-outages) that brokers and clients outlast. With one day added, `bundle_days` must be at \
          least twice as long, and `leaf_days` 10/3 times. No revocation reaches a broker that is cut off."],
        ["grace_period", NUMBER, "`0`",
         "Time for which a broker may be [out of reach without an alarm](../operate/monitoring.md#grace-periods). A number means seconds. `glocal init` writes one minute."],
        ["resigner", "name of a `[[node]]`, or `\"off\"`", "the first broker of the highest role",
         "Broker that [renews the bundle](renewal.md#renew-the-bundle). It gets a key that can sign any rule. \
          A fabric that was made without one gets none by default."],
        ["mqtt", "table", "`{ stored = false }`",
         "With `stored = true`, homes and sites [keep MQTT sessions on disk](../develop/mqtt.md#stored-sessions). Its other keys are \
          [their limits, and those of retained messages](mqtt-queues.md#queue-limits)."],
    ]),
    ("region", "A place, or a group of places, with a CA of its own.", &[
        ["name", "name", REQUIRED, "`OU=` in the certificates of the region."],
    ]),
    ("node", "A broker. Port 0 lets the system choose. Brokers on one machine, or with the same single host, need different ports.", &[
        ["name", "`<region>/<name>`", REQUIRED, "Name of the broker. Its directory is `nodes/<region>-<name>`."],
        ["role", "`global`, `region` or `agent`", REQUIRED, "Level: between regions, in a region, or below a region's broker."],
        ["hosts", "list of host names and IP addresses", "`[\"localhost\", \"127.0.0.1\"]`",
         "Names in the certificate. Clients can dial only these. Required if `listen` is not a loopback address."],
        ["listen", "IP address", "loopback if all `hosts` are loopback, otherwise `\"::\"`",
         "Address of all ports except `ops_listen`. `::` means all addresses of IPv4 and IPv6. \
          Loopback in a plan for several machines causes a warning."],
        ["grace_period", NUMBER, "that of the fabric",
         "This broker's own [grace period](../operate/monitoring.md#grace-periods), such as three weeks for a ship. It must fit `away_days`."],
        ["broker_port", NUMBER, "`32010`", "TCP port of native clients."],
        ["quic_port", NUMBER, "`32011`", "UDP port of native clients."],
        ["bridge_port", NUMBER, "`32010`", "UDP port of other brokers."],
        ["nats_port", NUMBER, "no listener", "TCP port of NATS clients, which expect 4222."],
        ["nats_ws_port", NUMBER, "no listener", "TCP port of NATS clients over WebSocket."],
        ["http_port", NUMBER, "no listener", "TCP port of [HTTP clients](../develop/http.md)."],
        ["mqtt_port", NUMBER, "no listener", "TCP port of [MQTT clients](../develop/mqtt.md), which expect 8883."],
        ["single_port", NUMBER, "no listener", "[One TCP port](../operate/firewalls.md#one-port) for tunnels, native clients and, on the controller, enrolment. New tokens name it."],
        ["enroll_proxy_port", NUMBER, "no listener",
         "TCP port through which [devices join and renew](../operate/remote-sites.md#devices-join-and-renew-through-their-site) if they reach only this broker."],
        ["enroll_port", NUMBER, "no controller",
         "TCP port on which the controller, which must be the `resigner`, [enrols brokers and clients](../start/join.md). `glocal init` and `glocal fabric adopt` set it."],
        ["enroll_address", "`<host>:<port>`", "the first host, and the port",
         "Address of a [forwarded](../start/join.md#forwarded-ports) `enroll_port`, for tokens, renewals and tunnels. Its host must be in `hosts`."],
        ["broker_address", "`<host>:<port>`", "likewise", "The same for `broker_port`, in the contexts of clients."],
        ["nats_address", "`<host>:<port>`", "likewise", "The same for `nats_port`, also in `connect_urls`."],
        ["nats_ws_address", "`<host>:<port>`", "likewise", "The same for `nats_ws_port`."],
        ["mqtt_address", "`<host>:<port>`", "likewise", "The same for `mqtt_port`, in the output of `glocal join`."],
        ["single_address", "`<host>:<port>`", "likewise", "The same for `single_port`, such as the address of [an ingress](../operate/firewalls.md#run-the-hub-behind-an-ingress)."],
        ["bridge_address", "`<host>:<port>`", "likewise",
         "Address of a forwarded `bridge_port`, for edges without an `address`."],
        ["join", "boolean", "`false`",
         "If true, the broker makes its own key with `glocal join`, and an apply writes no files for it. It reads its ports from \
          the plan once, when it joins."],
        ["tenants", "list of tenants", "all tenants of its region",
         "The tenants of its region that it serves; `*` works as in an edge. A broker also serves superusers, tenants without \
          regions, and those on its edges. It gets no rules of another tenant, and is not named to its clients. Not for the controller."],
        ["ops_listen", "`<address>:<port>`, or `\"off\"`", "`\"127.0.0.1:32080\"`",
         "Metrics and health, without credentials. The default port is `broker_port` + 70, or the next one that the plan \
          leaves free. It is 0 if `broker_port` is 0. `glocal fabric plan` prints it."],
        ["stream_store", "URL without a password", "the embedded store",
         "PostgreSQL database of the broker's [cell](../operate/cell.md). This key and the next five are copied to its \
          [configuration](configuration.md), so their paths are those of its machine. Not with `join`."],
        ["stream_store_ca", "file", "none", "CA of the database's certificate."],
        ["stream_store_password_file", "file", "none", "Password of the database."],
        ["stream_store_client_certificate", "file", "none", "Certificate that the broker shows to the database."],
        ["stream_store_client_key_file", "file", "none", "Its private key."],
        ["stream_key_file", "file", "in the broker's `state_dir`", "Master key of streams. All brokers of a cell need the same one."],
    ]),
    ("tenant", "An organisation. [The scheduling reference](scheduling.md) explains its rates, shares and memory.", &[
        ["id", "name", REQUIRED, "`O=` in the certificates of its clients. `tn-shared`, without `regions`, stands for shared names."],
        ["name", "text", "none", "Real name of a tenant with an [opaque id](../start/join.md#hide-the-name-of-a-tenant). Only the controller knows it."],
        ["regions", "list of regions", REQUIRED, "Regions of its clients. Their CAs issue the clients, unless `ca` says otherwise."],
        ["ca", "list of files, and `\"regions\"`", "the region CAs",
         "Certificates of its [own CAs](security.md#a-tenants-own-ca) in PEM or DER, relative to the plan's file. They replace the \
          region CAs, unless the list has `\"regions\"`. Every apply reads the files. Not for superusers or the operator."],
        ["administrators", "list of `<region>/<name>`", "`[]`",
         "Clients that may [change its rules](../operate/fabric.md#let-a-tenant-change-its-own-rules). They need a `resigner`, such as the controller."],
        ["unlisted", "`\"allow\"` or `\"deny\"`", "`\"allow\"`", "With `\"deny\"`, a client may only do what an allow rule gives it. See [closed tenants](../operate/fleets.md#close-the-tenant)."],
        ["owner_only_replies", "boolean", "`false`", "If true, only the client itself may subscribe to its reply subjects."],
        ["home", "name of a `[[node]]`, a list of up to 8, or `\"off\"`", "the only broker; with several brokers, no streams",
         "Broker that stores its streams. It must serve the tenant in its region, or have an edge that carries the tenant. \
          A default home stays when brokers are added. A list names a [cell](../operate/cell.md): brokers that share a database. \
          All homes with the same broker must be equal."],
        ["sealed_at", "list of names of `[[node]]`", "not sealed edge to edge",
         "The only brokers that [see its payloads](../develop/sealing.md#edge-to-edge) and take its clients, at most 64. They must include \
          the brokers of its `home`."],
        ["compress", "boolean", "true, unless it has `sealed_at`",
         "If true, its stores [compress](replication.md#compression) the copies and the queues of MQTT that they send each other, and [calm and metered edges](../operate/metered.md#bytes) shorten its messages."],
        ["confine_sites", "boolean", "`false`",
         "If true, each site has [only the rights of its own clients](../operate/sites.md#confine-the-sites), whatever the tenant's file says."],
        ["stream_bytes", NUMBER, "`\"1 GiB\"`", "Maximum size of all stored messages."],
        ["streams_max", NUMBER, "`1000`", "Maximum number of streams."],
        ["consumers_max", NUMBER, "`10000`", "Maximum number of consumers."],
        ["sessions_max", NUMBER, "`0`", "Maximum number of sessions on one broker; 0 means the broker's limit."],
        ["memory_bytes", NUMBER, "the broker's limit", "Maximum memory on one broker."],
        ["messages_per_s", NUMBER, "no limit", "Rate of messages of all its sessions on one broker."],
        ["bytes_per_s", NUMBER, "no limit", "Rate of bytes of all its sessions on one broker."],
        ["burst_ms", NUMBER, "`1000`", "Longest time for which an idle tenant saves up these rates."],
        ["live_percent", NUMBER, "`100`", "Largest share of these rates for the class `live`."],
        ["ctrl_percent", NUMBER, "`100`", "Largest share of these rates for the class `ctrl`."],
        ["session_messages_per_s", NUMBER, "no limit", "Rate of messages of each session."],
        ["session_bytes_per_s", NUMBER, "no limit", "Rate of bytes of each session."],
        ["weight", NUMBER, "`1`", "Share of a full edge."],
        ["class_weights", "table of integers by class", "`{ live = 4, ctrl = 4, tele = 2, bulk = 1 }`",
         "Shares of its classes within its own share."],
        ["edge_bytes_per_s", NUMBER, "no limit", "Cap on each edge."],
        ["edge_class_bytes_per_s", "table of sizes by class", "`{}`", "Caps of single classes on each edge."],
        ["mqtt", "table", "that of the fabric", "The same keys as the fabric's `mqtt`, for this tenant."],
    ]),
    ("tenant.site", "A further store of the tenant above it, which keeps working while it is cut off. The tenant needs the key `home`.\n\
                     [Run a fabric](../operate/fabric.md#add-move-or-remove-a-site) says how to move or rename a site.", &[
        ["name", "name", REQUIRED, "Name within the tenant, and JetStream domain. Not `home`, `API`, `ACK`, `FC` or `EVENT`, in capitals or not."],
        ["broker", BROKER, REQUIRED,
         "Broker that stores its streams. Edges must carry the tenant from there to the home. It is not the home, another site of the \
          tenant, or in a cell. If the tenant is sealed, it must be in `sealed_at`."],
        ["stream_bytes", NUMBER, "`\"1 GiB\"`", "Maximum size of all messages at the site. The tenant's own quotas count only at its home."],
        ["streams_max", NUMBER, "`1000`", "Maximum number of its streams."],
        ["consumers_max", NUMBER, "`10000`", "Maximum number of its consumers."],
    ]),
    ("agent", "A program that gets a certificate and a key, `agents/<tenant>/<name>@<region>.pem` and `.key`.", &[
        ["name", "name", REQUIRED, "`CN=` in its certificate."],
        ["region", "region", REQUIRED, "One of the `regions` of its tenant."],
        ["tenant", "tenant", REQUIRED, "Its organisation."],
    ]),
    ("edge", "A connection between two brokers. Messages cross it in both directions.", &[
        ["name", "name", REQUIRED, "Name in logs and metrics."],
        ["dial", BROKER, REQUIRED, "Broker that opens the connection."],
        ["accept", BROKER, REQUIRED, "Broker that accepts the connection."],
        ["address", "`<host>:<port>`", "the accepting broker's `listen` or host, and its `bridge_port`", "The only address to dial; `tcp://<host>:<port>` for a tunnel. Without it, a broker that has joined also opens [tunnels](../operate/firewalls.md) to a `single_port` or `enroll_port`."],
        ["tenants", "list of tenants", REQUIRED, "Tenants that may cross the edge. `*` at the end of an entry matches any text."],
        ["metered", "boolean", "`false`", "If true, the link is paid by the byte, and the edge is [quiet while it is idle](../operate/metered.md)."],
        ["rate", "bit rate", "no limit", "Maximum [rate](../operate/edges.md#set-the-rates) in each direction, such as `\"2 Mbit/s\"`; at least 64 kbit/s."],
        ["dial_rate", "bit rate", "that of `rate`", "Maximum rate at which the dialling broker sends."],
        ["accept_rate", "bit rate", "that of `rate`", "Maximum rate at which the accepting broker sends."],
        ["tenant_rate", "bit rate", "no limit", "Maximum rate of each tenant in each direction, even if the edge is otherwise idle."],
        ["metric", NUMBER, "`0`", "Number that is added to the measured cost of the edge. Routes prefer a lower cost."],
    ]),
    ("grant", "A right of one tenant on names of another.", &[
        ["name", "name", REQUIRED, "Name in logs."],
        ["from", "tenant", REQUIRED, "Owner of the names."],
        ["to", "tenant", REQUIRED, "Tenant that gets the right."],
        ["access", "`read`, `write`, `any` or `request`", REQUIRED,
         "Subscribing, publishing, or both. With `request`, the other tenant may publish, and gets [one answer to each request](../develop/services.md)."],
        ["filter", "filter", REQUIRED, "Names, such as `weather.>`. `topic` can replace it."],
        ["topic", "filter of MQTT", "none", "[Topics](../develop/mqtt.md#topics-and-names), such as `weather/#`. In a grant, this leaves out `weather` itself."],
        ["expires", "date, such as `\"2026-05-01\"`", "never", "The grant ends when this day begins, in UTC."],
    ]),
    ("rule", "A rule for a tenant's own clients. Deny wins. A client with allow rules for an access needs one that matches.", &[
        ["tenant", "tenant", REQUIRED, "Tenant of the clients."],
        ["region", "region", "all", "Region of the clients."],
        ["agent", "name, or a prefix and `*`", "all", "Name of the client. `press-*` selects [a fleet](../operate/fleets.md)."],
        ["effect", "`allow` or `deny`", REQUIRED, "Result for matching names."],
        ["access", "`read` or `write`", REQUIRED, "Subscribing or publishing."],
        ["filter", "filter", REQUIRED, "Names, such as `orders.*`. In an allow rule, the tokens `{agent}` and `{region}` stand for the client's own names. `topic` can replace it."],
        ["topic", "filter of MQTT", "none", "[Topics](../develop/mqtt.md#topics-and-names), such as `orders/{agent}/#`. A last `#` gives two rules, because `a/#` also matches `a`."],
    ]),
    ("revocation", "Certificates that brokers refuse. Set either `serial` or `before`. An apply lists the certificates that a new\nrevocation hits.", &[
        ["tenant", "tenant", REQUIRED, "Tenant of the clients, or the `operator` for brokers."],
        ["region", "region", REQUIRED, "Region of the issuing CA."],
        ["serial", "hex digits", "none", "Serial number of one certificate, as `glocal pki show` prints it. It also counts for each own CA of the tenant."],
        ["before", "time, such as `\"2026-05-01T00:00:00Z\"`", "none", "Revokes the certificates that were issued before."],
        ["agent", "name", "all", "Restricts `before` to one client."],
    ]),
];

const INTRODUCTION: &str = "\
# The plan

<!-- Made from the table in src/fabric/plan/tests/reference.rs.
     After a change there: UPDATE_DOCS=1 cargo test -p glocal-fabric reference -->

The plan is a TOML file that describes a whole fabric. `glocal fabric apply` makes the certificates, the signed bundle and
each broker's [configuration](configuration.md) from it. `glocal fabric plan FILE` only checks it, and prints all errors at once.
Unknown and duplicate keys are errors. `glocal init` writes a first plan, `fabric/plan.toml` in the broker's directory.

A *name* has up to 63 ASCII letters, digits, `_` and `-`, and begins with a letter or digit. Sizes, durations and times may have
[units and several forms](configuration.md#sizes-durations-and-times), such as `\"1.5 GiB\"`, `\"2 weeks\"` or `2026-05-01`.
";

/// Returns the errors of a plan that has only this line in one table.
fn errors(table: &str, line: &str) -> String {
    let header = match table.split_once('.') {
        Some((parent, _)) => format!("[[{parent}]]\nid = 't'\nregions = []\nhome = 'r/n'\n[[{table}]]\n"),
        None if table.is_empty() => String::new(),
        None => format!("[[{table}]]\n"),
    };
    Plan::parse(&(header + line), "p").unwrap_err().to_string()
}

fn between<'a>(text: &'a str, before: &str, after: char) -> &'a str {
    text.split_once(before).unwrap().1.split(after).next().unwrap()
}

/// Returns the parser's description of a number without the words that all numbers share.
fn range(expected: &str) -> &str {
    ["an integer from ", "a size from "].iter().find_map(|words| expected.strip_prefix(words)).unwrap_or(expected)
}

#[test]
fn the_document_is_made_from_the_table() {
    let mut text = INTRODUCTION.to_owned();
    for (table, purpose, keys) in TABLES {
        let title = if table.is_empty() { "The fabric".to_owned() } else { format!("`[[{table}]]`") };
        writeln!(text, "\n## {title}\n\n{purpose}\n\n| key | value | default | meaning |\n| --- | --- | --- | --- |")
            .unwrap();
        for [key, value, default, meaning] in *keys {
            let errors = errors(table, &format!("{key} = true"));
            let value = if *value == NUMBER { range(between(&errors, "expected ", ',')) } else { value };
            writeln!(text, "| `{key}` | {value} | {default} | {meaning} |").unwrap();
        }
    }
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/plan.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(file, &text).unwrap();
    }
    assert!(
        std::fs::read_to_string(file).unwrap() == text,
        "docs/reference/plan.md is out of date; run with UPDATE_DOCS=1"
    );
}

#[test]
fn the_table_has_the_keys_of_the_parser() {
    for (table, _, keys) in TABLES {
        let errors = errors(table, "zzzzzzzzzzzz = 1");
        let mut names: Vec<_> = keys.iter().map(|key| key[0]).collect();
        let paths = TABLES[1..].iter().map(|table| table.0.rsplit_once('.').unwrap_or(("", table.0)));
        names.extend(paths.filter(|(parent, _)| parent == table).map(|(_, name)| name));
        names.sort_unstable();
        assert_eq!(between(&errors, "the keys here are: ", '\n'), names.join(", "));
        for [key, _, default, _] in *keys {
            assert_eq!(errors.contains(&format!("{key}: missing")), *default == REQUIRED, "{table}.{key}");
        }
    }
}

#[test]
fn the_table_has_the_defaults_of_the_parser() {
    let plan = "#.\nfabric = 'f'\noperator = 'o'\n[[region]]\nname = 'r'\n\
                [[node]]\n#node.\nname = 'r/n'\nrole = 'region'\n[[tenant]]\n#tenant.\nid = 't'\nregions = ['r']";
    let with_site = format!(
        "{plan}\nhome = 'r/n'\n[[tenant.site]]\n#tenant.site.\nname = 's'\nbroker = 'r/s'\n\
         [[node]]\nname = 'r/s'\nrole = 'region'\nhosts = ['s.example']\n\
         [[edge]]\n#edge.\nname = 'e'\ndial = 'r/n'\naccept = 'r/s'\ntenants = ['t']"
    );
    let parsed = |text: &str| format!("{:?}", Plan { omitted: Omitted::default(), ..Plan::parse(text, "p").unwrap() });
    for (table, _, keys) in TABLES {
        let plan = if ["tenant.site", "edge"].contains(table) { &with_site } else { plan };
        for [key, _, default, _] in keys.iter().filter(|key| key[2].starts_with('`')) {
            let explicit = plan.replace(&format!("#{table}."), &format!("{key} = {}", default.trim_matches('`')));
            assert_ne!(explicit, plan);
            assert_eq!(parsed(&explicit), parsed(plan), "{table}.{key}");
        }
    }
}
