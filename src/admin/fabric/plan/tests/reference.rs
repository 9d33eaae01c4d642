//! The table of all keys of a plan, from which `docs/reference/plan.md` is made. Tests compare its keys, defaults and
//! ranges with the parser.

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
    ("", "These settings come before the first table in the file.", &[
        ["fabric", "name", REQUIRED, "Name of the fabric. The root certificate and the bundle contain this name."],
        ["operator", "name", REQUIRED, "Organisation (`O=`) in the brokers' certificates."],
        ["superusers", "list of tenants", "`[]`",
         "Tenants whose clients may read and write the messages of every tenant."],
        ["max_payload", NUMBER, "`\"1 MiB\"`", "Maximum size of a message's payload. `glocal init` sets it to 2 MiB."],
        ["leaf_days", NUMBER, "`90`", "Lifetime of broker and client certificates. `away_days` can raise the default."],
        ["leaf_days_max", NUMBER, "the value of `leaf_days`",
         "Longest certificate lifetime that a token can give to \
          [a device that cannot renew](../operate/device-certificates.md#long-lived-certificates)."],
        ["bundle_days", NUMBER, "`30`", "Lifetime of the bundle. `away_days` can raise the default."],
        ["away_days", NUMBER, "none; the default lifetimes cover 14 days",
         "[Longest outage](../operate/fabric.md#allow-long-outages) that brokers and clients must survive. \
          `bundle_days` must be at least 2 × (`away_days` + 1), and `leaf_days` at least 10/3 × (`away_days` + 1). A \
          broker receives no revocations during an outage."],
        ["grace_period", NUMBER, "`0`",
         "How long a broker may be \
          [unreachable before that counts as a problem](../operate/monitoring.md#grace-periods). A plain number means \
          seconds. `glocal init` sets it to one minute."],
        ["resigner", "name of a `[[node]]`, or `\"off\"`", "the first broker of the highest role",
         "Broker that [renews the bundle](renewal.md#renew-the-bundle). This broker gets a key that can sign any rule. \
          The default does not apply to an existing fabric that was created without a re-signer."],
        ["mqtt", "table", "none",
         "[Limits of MQTT sessions and retained messages](mqtt-queues.md#queue-limits) for all tenants."],
    ]),
    ("region", "A region is a place or a group of places. Each region has its own CA.", &[
        ["name", "name", REQUIRED, "Name of the region, and `OU=` in its certificates."],
    ]),
    ("node",
     "Each `[[node]]` describes one broker. With port 0, the operating system chooses a port. Brokers need\n\
      different ports if they run on one machine, or if their `hosts` consist of the same single host.", &[
        ["name", "`<region>/<name>`", REQUIRED,
         "Name of the broker. The broker's files are in the directory `nodes/<region>-<name>`."],
        ["role", "`global`, `region` or `agent`", REQUIRED,
         "Tier of the broker. A `global` connects regions, a `region` broker serves one region, and an `agent` broker \
          is below a regional broker."],
        ["hosts", "list of host names and IP addresses", "`[\"localhost\", \"127.0.0.1\"]`",
         "Host names and addresses in the broker's certificate. Clients can dial only these hosts. Required if \
          `listen` is not a loopback address."],
        ["listen", "IP address", "loopback if all `hosts` are loopback, otherwise `\"::\"`",
         "Local address of all ports except `ops_listen`. `::` means all IPv4 and IPv6 addresses. A loopback address \
          causes a warning if the plan spans several machines."],
        ["grace_period", NUMBER, "the fabric's value",
         "[Grace period](../operate/monitoring.md#grace-periods) of this broker, such as three weeks for a ship. The \
          period must fit within `away_days`."],
        ["uplink_rate", "bit rate", "no limit",
         "Rate at which the broker may send on [the line that its edges share](../operate/lines.md). State 5 % less than \
          the line carries. Tenants then share the line by weight."],
        ["downlink_rate", "bit rate", "no limit", "The same for the rate at which the broker may receive on that line."],
        ["drain", "boolean", "`false`",
         "If true, routes [avoid the broker](../operate/routes.md#drain-a-relay), so that it can be stopped."],
        ["broker_port", NUMBER, "`32010`", "TCP port for native clients."],
        ["quic_port", NUMBER, "`32011`", "UDP port for native clients."],
        ["bridge_port", NUMBER, "`32010`", "UDP port for bridges from other brokers."],
        ["nats_port", NUMBER, "no listener", "TCP port for NATS clients. Their default is 4222."],
        ["nats_ws_port", NUMBER, "no listener", "TCP port for NATS clients over WebSocket."],
        ["http_port", NUMBER, "no listener", "TCP port for [HTTP clients](../develop/http.md)."],
        ["mqtt_port", NUMBER, "no listener", "TCP port for [MQTT clients](../develop/mqtt.md). Their default is 8883."],
        ["single_port", NUMBER, "no listener",
         "[One TCP port](../operate/firewalls.md#one-port) for tunnels and native clients. On the controller, it also \
          serves enrolment. New tokens contain this port."],
        ["enroll_proxy_port", NUMBER, "no listener",
         "TCP port through which \
          [devices join and renew certificates](../operate/remote-sites.md#devices-join-and-renew-through-their-site), \
          if they can reach only this broker."],
        ["enroll_port", NUMBER, "no controller",
         "TCP port on which the controller [enrols brokers and clients](../start/join.md). The controller must be the \
          `resigner`. `glocal init` and `glocal fabric adopt` set this port."],
        ["enroll_address", "`<host>:<port>`", "the first of `hosts`, with the port",
         "Public address of a [forwarded](../operate/firewalls.md#forwarded-ports) `enroll_port`. Tokens, renewals and \
          tunnels use this address. Its host must be in `hosts`."],
        ["broker_address", "`<host>:<port>`", "the first of `hosts`, with the port",
         "Like `enroll_address`, for `broker_port`. The contexts of clients contain this address."],
        ["nats_address", "`<host>:<port>`", "the first of `hosts`, with the port",
         "Like `enroll_address`, for `nats_port`. The address also appears in `connect_urls`."],
        ["nats_ws_address", "`<host>:<port>`", "the first of `hosts`, with the port",
         "Like `enroll_address`, for `nats_ws_port`."],
        ["mqtt_address", "`<host>:<port>`", "the first of `hosts`, with the port",
         "Like `enroll_address`, for `mqtt_port`. `glocal join` prints this address."],
        ["single_address", "`<host>:<port>`", "the first of `hosts`, with the port",
         "Like `enroll_address`, for `single_port`. An example is the address of \
          [an ingress](../operate/firewalls.md#run-the-hub-behind-an-ingress)."],
        ["bridge_address", "`<host>:<port>`", "the first of `hosts`, with the port",
         "Public address of a forwarded `bridge_port`. Edges without an `address` use it."],
        ["join", "boolean", "`false`",
         "If true, the broker generates its own key with `glocal join`, and an apply writes no files for it. The \
          broker reads its ports from the plan only once, when it joins."],
        ["tenants", "list of tenants", "all tenants of its region",
         "Restricts which tenants of its region the broker serves. `*` works as in an edge's `tenants`. The broker \
          also serves superusers, tenants without regions, and the tenants on its edges. It receives no rules of any \
          other tenant, and is not advertised to that tenant's clients. Not allowed for the controller."],
        ["ops_listen", "`<address>:<port>`, or `\"off\"`", "`\"127.0.0.1:32080\"`",
         "Address for metrics and health checks, which need no credentials. The default port is `broker_port` + 70, or \
          the next port that the plan leaves free. If `broker_port` is 0, the default port is 0 too. \
          `glocal fabric plan` prints the address."],
        ["stream_store", "URL without a password", "the embedded store",
         "PostgreSQL database of the broker's [cell](../operate/cell.md). An apply copies this setting and the next \
          five to the broker's [configuration](configuration.md), so their paths refer to the broker's machine. Not \
          allowed with `join`."],
        ["stream_store_ca", "file", "none", "CA that issued the database's certificate."],
        ["stream_store_password_file", "file", "none", "File with the database password."],
        ["stream_store_client_certificate", "file", "none",
         "Client certificate that the broker presents to the database."],
        ["stream_store_client_key_file", "file", "none", "Private key of that client certificate."],
        ["stream_key_file", "file", "in the broker's `state_dir`",
         "Master key that encrypts the streams. All brokers of a cell need the same key."],
    ]),
    ("tenant",
     "A tenant is an organisation that uses the fabric. [The scheduling reference](scheduling.md) explains\n\
      the settings for rates, shares and memory.", &[
        ["id", "name", REQUIRED,
         "Id of the tenant, and `O=` in its client certificates. The reserved id `tn-shared`, without `regions`, \
          stands for [the subjects that all tenants share](configuration.md#broker_shared_destinations)."],
        ["name", "text", "none",
         "Real name of a tenant that has an [opaque id](../operate/organisations.md#hide-the-name-of-a-tenant). \
          Only the controller knows this name."],
        ["regions", "list of regions", REQUIRED,
         "Regions of the tenant's clients. The CAs of these regions issue the client certificates, unless `ca` \
          replaces them."],
        ["ca", "list of files, and `\"regions\"`", "the region CAs",
         "Certificates of [the tenant's own CAs](security.md#a-tenants-own-ca), in PEM or DER. These CAs replace the \
          region CAs, unless the list contains `\"regions\"`. Paths are relative to the plan file, and every apply \
          reads the files. Not allowed for superuser tenants or the operator."],
        ["administrators", "list of `<region>/<name>`", "`[]`",
         "Clients that may [change the tenant's rules](../operate/fabric.md#let-a-tenant-change-its-own-rules). The \
          fabric needs a `resigner`, such as the controller, to sign their changes."],
        ["unlisted", "`\"allow\"` or `\"deny\"`", "`\"allow\"`",
         "With `\"deny\"`, a client may do only what an allow rule permits. See \
          [closed tenants](../operate/fleets.md#close-the-tenant)."],
        ["owner_only_replies", "boolean", "`false`",
         "If true, no other client may subscribe to a client's reply subjects."],
        ["home", "name of a `[[node]]`, a list of up to 8, or `\"off\"`",
         "the only broker, or [one for MQTT](../develop/mqtt.md#stored-sessions); otherwise no streams",
         "Broker that stores the tenant's streams. The broker must serve the tenant in its region, or have an edge \
          that carries the tenant. A home that was chosen by default remains the home when you add brokers. A list \
          names a [cell](../operate/cell.md), whose brokers share a database. If two tenants' homes have a broker in \
          common, the homes must be identical."],
        ["sealed_at", "list of names of `[[node]]`", "not sealed edge to edge",
         "The only brokers that [can read the tenant's payloads](../develop/sealing.md#edge-to-edge) and that accept \
          its clients. The list can have at most 64 brokers, and must include those of `home`."],
        ["compress", "boolean", "true, unless the tenant has `sealed_at`",
         "If true, the tenant's stores [compress](replication.md#compression) the replicated messages and MQTT queues \
          that they send each other. Calm and metered edges also apply \
          [header compression](../operate/metered.md#header-compression) to the tenant's messages."],
        ["confine_sites", "boolean", "`false`",
         "If true, each site has [only the permissions of its own clients](../operate/sites.md#confine-the-sites), \
          whatever the tenant file says."],
        ["stream_bytes", NUMBER, "`\"1 GiB\"`",
         "Storage quota: the maximum total size of the tenant's stored messages."],
        ["streams_max", NUMBER, "`1000`", "Maximum number of streams."],
        ["consumers_max", NUMBER, "`10000`", "Maximum number of consumers."],
        ["sessions_max", NUMBER, "`0`",
         "Maximum number of the tenant's sessions on one broker. With 0, the broker's own limit applies."],
        ["memory_bytes", NUMBER, "the broker's limit", "Maximum memory that the tenant may use on one broker."],
        ["messages_per_s", NUMBER, "no limit", "Maximum message rate of all the tenant's sessions on one broker."],
        ["bytes_per_s", NUMBER, "no limit", "Maximum byte rate of all the tenant's sessions on one broker."],
        ["burst_ms", NUMBER, "`1000`",
         "Burst allowance of these two limits, as the time for which unused rate is saved up."],
        ["live_percent", NUMBER, "`100`", "Maximum percentage of these two rates that the class `live` may use."],
        ["ctrl_percent", NUMBER, "`100`", "Maximum percentage of these two rates that the class `ctrl` may use."],
        ["session_messages_per_s", NUMBER, "no limit", "Maximum message rate of each session."],
        ["session_bytes_per_s", NUMBER, "no limit", "Maximum byte rate of each session."],
        ["weight", NUMBER, "`1`",
         "Weight of the tenant. Tenants share a saturated edge in proportion to their weights."],
        ["class_weights", "table of integers by class", "`{ live = 4, ctrl = 4, tele = 2, bulk = 1 }`",
         "Weights by which the tenant's share is divided between its classes."],
        ["edge_bytes_per_s", NUMBER, "no limit", "Maximum rate of the tenant on each edge."],
        ["edge_class_bytes_per_s", "table of sizes by class", "`{}`",
         "Maximum rates of individual classes of the tenant on each edge."],
        ["mqtt", "table", "the fabric's value",
         "Settings for this tenant, with the same names as in the fabric's `mqtt` table."],
    ]),
    ("tenant.site",
     "A site is an additional store that keeps working during an outage. Each site belongs to the\n\
      preceding `[[tenant]]`, which must set `home`. See\n\
      [how to move or rename a site](../operate/fabric.md#add-move-or-remove-a-site).", &[
        ["name", "name", REQUIRED,
         "Name of the site within the tenant, and its JetStream domain. The names `home`, `API`, `ACK`, `FC` and \
          `EVENT` are reserved, in any letter case."],
        ["broker", BROKER, REQUIRED,
         "Broker that stores the site's streams. Edges must carry the tenant from this broker to the home. The broker \
          cannot be the home, hold another site of the tenant, or belong to a cell. If the tenant is sealed, the \
          broker must be in `sealed_at`."],
        ["stream_bytes", NUMBER, "`\"1 GiB\"`",
         "Storage quota: the maximum total size of the messages at the site. The quotas in `[[tenant]]` apply only to \
          the home."],
        ["streams_max", NUMBER, "`1000`", "Maximum number of streams at the site."],
        ["consumers_max", NUMBER, "`10000`", "Maximum number of consumers at the site."],
    ]),
    ("agent",
     "Each `[[agent]]` describes a client that gets a certificate and a key from the apply. The files are\n\
      `agents/<tenant>/<name>@<region>.pem` and `.key`.", &[
        ["name", "name", REQUIRED, "Name of the client, and `CN=` in its certificate."],
        ["region", "region", REQUIRED, "Region of the client. It must be one of the tenant's `regions`."],
        ["tenant", "tenant", REQUIRED, "Tenant of the client."],
    ]),
    ("edge", "An edge is a link between two brokers. Messages cross it in both directions.", &[
        ["name", "name", REQUIRED, "Name of the edge in logs and metrics."],
        ["dial", BROKER, REQUIRED, "Broker that opens the connection."],
        ["accept", BROKER, REQUIRED, "Broker that accepts the connection."],
        ["address", "`<host>:<port>`", "the accepting broker's `listen` or host, and its `bridge_port`",
         "The only address to dial. Write `tcp://<host>:<port>` for a tunnel. Without this setting, a broker that has \
          joined with a token also opens [tunnels](../operate/firewalls.md) to the peer's `single_port` or \
          `enroll_port`."],
        ["tenants", "list of tenants", REQUIRED,
         "Tenants that may use the edge. A `*` at the end of an entry matches any text."],
        ["metered", "boolean", "`false`",
         "If true, the edge [sends very little while it is idle](../operate/metered.md). Set it for a link that is \
          billed by the byte."],
        ["rate", "bit rate", "no limit",
         "Maximum [rate](../operate/edges.md#set-the-rates) in each direction, such as `\"2 Mbit/s\"`. The lowest \
          allowed value is 64 kbit/s."],
        ["dial_rate", "bit rate", "the value of `rate`", "Maximum rate at which the dialling broker sends."],
        ["accept_rate", "bit rate", "the value of `rate`", "Maximum rate at which the accepting broker sends."],
        ["tenant_rate", "bit rate", "no limit", "Maximum rate of each tenant in each direction, even if the edge is otherwise idle."],
        ["own_line", "`true` or `false`", "`false`",
         "True if the edge does not use [the lines of its ends](../operate/lines.md), such as an edge within one building."],
        ["metric", NUMBER, "`0`",
         "Routing cost that is added to the measured cost of the edge. Routes prefer a lower cost."],
    ]),
    ("grant", "A grant gives one tenant a permission for some subjects of another tenant.", &[
        ["name", "name", REQUIRED, "Name of the grant in logs."],
        ["from", "tenant", REQUIRED, "Tenant that owns the subjects."],
        ["to", "tenant", REQUIRED, "Tenant that receives the permission."],
        ["access", "`read`, `write`, `any` or `request`", REQUIRED,
         "`read` permits subscribing, `write` permits publishing, and `any` permits both. With `request`, the other \
          tenant may publish, and receives [one response to each request](../develop/services.md)."],
        ["filter", "filter", REQUIRED,
         "Subjects that the grant covers, such as `weather.>`. You can set `topic` instead."],
        ["topic", "MQTT topic filter", "none",
         "[MQTT topics](../develop/mqtt.md#topics-and-names) that the grant covers, such as `weather/#`. In a grant, \
          that filter does not cover the topic `weather` itself."],
        ["expires", "date, such as `\"2026-05-01\"`", "never", "The grant expires at the start of this day, in UTC."],
    ]),
    ("rule",
     "A rule allows or denies a tenant's own clients access to subjects. A deny rule takes precedence over\n\
      an allow rule. If a client has any allow rules for an access, `read` or `write`, one of them must\n\
      match the subject.", &[
        ["tenant", "tenant", REQUIRED, "Tenant of the clients that the rule applies to."],
        ["region", "region", "all", "Region of these clients."],
        ["agent", "name, or a prefix and `*`", "all",
         "Name of the client. A prefix such as `press-*` selects [a fleet](../operate/fleets.md)."],
        ["effect", "`allow` or `deny`", REQUIRED, "Decision for the subjects that match."],
        ["access", "`read` or `write`", REQUIRED, "`read` means subscribing, and `write` means publishing."],
        ["filter", "filter", REQUIRED,
         "Subjects that the rule covers, such as `orders.*`. In an allow rule, the tokens `{agent}` and `{region}` \
          stand for the client's own name and region. You can set `topic` instead."],
        ["topic", "MQTT topic filter", "none",
         "[MQTT topics](../develop/mqtt.md#topics-and-names) that the rule covers, such as `orders/{agent}/#`. A final \
          `#` produces two rules, because `a/#` also matches `a`."],
        ["from", "tenant", "none",
         "Tenant that has [granted the subjects](../operate/fleets.md#grants-from-other-tenants). Without this \
          setting, the rule covers the tenant's own subjects, and only the filter `>` also covers grants."],
    ]),
    ("revocation",
     "A revocation makes brokers refuse certificates. Set either `serial` or `before`. An apply lists the\n\
      certificates in the fabric's directory that a new revocation affects. It does not list those of\n\
      brokers and clients that have joined with a token, although the revocation applies to them, too.", &[
        ["tenant", "tenant", REQUIRED,
         "Tenant of the revoked clients. To revoke brokers, give the name in `operator`."],
        ["region", "region", REQUIRED, "Region of the issuing CA."],
        ["serial", "hex digits", "none",
         "Serial number of one certificate, as `glocal pki show` prints it. The revocation also applies to this serial \
          number under each of the tenant's own CAs."],
        ["before", "time, such as `\"2026-05-01T00:00:00Z\"`", "none",
         "Revokes the certificates whose validity began before this time. A certificate's validity begins \
          five minutes before it is issued."],
        ["agent", "name", "all", "Restricts `before` to one client."],
    ]),
];

const INTRODUCTION: &str = "\
# The plan

<!-- Made from the table in src/admin/fabric/plan/tests/reference.rs.
     After a change there: UPDATE_DOCS=1 cargo test -p glocal-fabric reference -->

The plan is a TOML file that describes a whole fabric: its brokers, edges and tenants. `glocal init`
writes the first plan, as `fabric/plan.toml` in the broker's directory.

`glocal fabric apply` generates the certificates, the signed bundle and each broker's
[configuration](configuration.md) from the plan. This page calls one run of that command an *apply*.
`glocal fabric plan FILE` only checks a plan, and prints all errors at once. An unknown or duplicate
setting is an error.

In the tables below, a *name* has up to 63 ASCII letters, digits, `_` and `-`, and begins with a
letter or digit. Sizes, durations and times accept
[units and several notations](configuration.md#sizes-durations-and-times), such as `\"1.5 GiB\"`,
`\"2 weeks\"` or `2026-05-01`.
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
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/plan.md");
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
