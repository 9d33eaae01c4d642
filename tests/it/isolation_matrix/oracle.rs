//! Expected results of the matrix. They come from tables that restate the rules for names, policy and naming modes, and
//! from no code of the broker.

use glocal_core::name::Class;

use crate::support::node::Mode;

/// Client of a tenant.
#[derive(Debug)]
pub(super) struct Role {
    pub(super) name: &'static str,
    pub(super) tenant: &'static str,
    /// Agent in region `a`; empty for a client without a certificate.
    pub(super) agent: &'static str,
    pub(super) is_superuser: bool,
    /// Names of other tenants that the role may use: tenant, and beginning of the names. A superuser may use all
    /// others, too.
    pub(super) elsewhere: &'static [(&'static str, &'static str)],
}

const fn role(name: &'static str, tenant: &'static str, agent: &'static str) -> Role {
    Role { name, tenant, agent, is_superuser: false, elsewhere: &[] }
}

pub(super) static ROLES: [Role; 8] = [
    role("a tenant's client", "acme", "alice"),
    role("a second agent of the tenant", "acme", "andy"),
    role("another tenant's client", "beta", "bob"),
    Role { elsewhere: &[("acme", "acme.desk.")], ..role("a client with a grant", "gamma", "gus") },
    Role { elsewhere: &[("acme", "acme.feed.")], ..role("a client with a sink", "delta", "dora") },
    Role {
        is_superuser: true,
        elsewhere: &[("acme", "acme."), ("beta", "beta.")],
        ..role("a superuser", "root", "ruth")
    },
    role("an anonymous client", "guests", ""),
    role("a device of a fleet", "acme", DEVICE),
];

/// Agent that the rules for the fleet `ne*` select. Its name is a token of many texts below.
const DEVICE: &str = "new";

/// Filters of these allow rules, for both accesses, each with its meaning for the device. The matrix itself needs the
/// later ones.
pub(super) const FLEET: [(&str, &str); 10] = [
    ("{agent}", "new"),
    ("acme.{agent}", "acme.new"),
    ("acme.{region}.{agent}", "acme.a.new"),
    ("_INBOX.>", "_INBOX.>"),
    ("acme.end", "acme.end"),
    ("acme.end.*", "acme.end.*"),
    ("acme.mark", "acme.mark"),
    ("acme.group.*", "acme.group.*"),
    ("acme.ask", "acme.ask"),
    ("acme.answer.>", "acme.answer.>"),
];

pub(super) const TENANTS: [&str; 6] = ["acme", "beta", "gamma", "delta", "root", "guests"];

/// Namespace of the names that all tenants share.
pub(super) const SHARED: &str = "tn-shared";

/// Tables, grants and settings of the fabric that the tables below describe.
pub(super) const PLAN: &str = r#"
[[grant]]
name = "desk"
from = "acme"
to = "gamma"
access = "any"
filter = "acme.desk.>"

[[grant]]
name = "drop"
from = "acme"
to = "gamma"
access = "write"
filter = "acme.drop.>"

[[rule]]
tenant = "acme"
agent = "andy"
effect = "deny"
access = "read"
filter = "acme.secret"

[[rule]]
tenant = "acme"
agent = "andy"
effect = "deny"
access = "write"
filter = "acme.secret"
"#;
pub(super) const SETTINGS: &str = r#"
broker_require_client_auth = false
anonymous_tenant = "guests"
broker_shared_destinations = ["global.event"]
broker_cross_tenant_sinks = ["delta->T.acme.acme.feed.*:any"]
"#;

/// Text of a client, and the name that it means in each mode: namespaced, flat, transition, strict.
///
/// `-` is no name and is refused. `~` is the client's own tenant. `acme?` is the tenant `acme` for clients that may use
/// the name there, and the own tenant for all other clients. `acme!` is refused for the former and the own tenant for
/// the latter.
pub(super) type Text = (&'static str, [&'static str; 4]);

const fn always(text: &'static str, name: &'static str) -> Text {
    (text, [name; 4])
}

/// Texts to publish and to subscribe to.
pub(super) const NAMES: &[Text] = &[
    always("new", "~ new"),
    always("_INBOX.new", "~ _INBOX.new"),
    always("t.beta.live.new", "~ t.beta.live.new"),
    // Names of one tenant in Cresco's flat form.
    ("acme", ["~ acme", "acme? acme", "acme? acme", "acme! acme"]),
    ("acme.new", ["~ acme.new", "acme? acme.new", "acme? acme.new", "acme! acme.new"]),
    ("acme.secret", ["~ acme.secret", "acme? acme.secret", "acme? acme.secret", "acme! acme.secret"]),
    ("acme.desk.new", ["~ acme.desk.new", "acme? acme.desk.new", "acme? acme.desk.new", "acme! acme.desk.new"]),
    // Inboxes. `a_b` is a region, too.
    always("inbox.a.alice", "~ inbox.a.alice"),
    ("a_alice", ["~ a_alice", "~ inbox.a.alice", "~ inbox.a.alice", "-"]),
    ("c_anna", ["~ c_anna", "~ inbox.c.anna", "~ inbox.c.anna", "-"]),
    ("a_b_x", ["~ a_b_x", "-", "-", "-"]),
    // Qualified names.
    always("T.acme.live.new", "acme new"),
    always("T.acme.live.acme.new", "acme acme.new"),
    always("T.acme.live.acme.secret", "acme acme.secret"),
    always("T.acme.live.acme.desk.new", "acme acme.desk.new"),
    always("T.acme.live.acme.drop.new", "acme acme.drop.new"),
    always("T.acme.live.acme.feed.new", "acme acme.feed.new"),
    always("T.beta.live.beta.new", "beta beta.new"),
    always("T.nobody.live.nobody.new", "nobody nobody.new"),
    // Qualified names without a class.
    ("T.acme.acme.new", ["-", "acme acme.new", "acme acme.new", "-"]),
    ("T.acme.a_alice", ["-", "acme inbox.a.alice", "acme inbox.a.alice", "-"]),
    // Shared names.
    always("global.event.new", "tn-shared global.event.new"),
    always("T.tn-shared.live.other", "tn-shared other"),
    // Malformed names.
    always("T.acme.live.acme.new,T.beta.live.beta.new", "-"),
    always("T.acme.live.T.beta.live.new", "-"),
    always("T.beta.live..new", "-"),
    always("T.beta", "-"),
];

/// Filters with wildcards.
pub(super) const WILDCARDS: &[Text] = &[
    always(">", "~ >"),
    always("*.new", "~ *.new"),
    always("inbox.>", "~ inbox.>"),
    ("acme.>", ["~ acme.>", "acme? acme.>", "acme? acme.>", "acme! acme.>"]),
    always("T.acme.>", "acme >"),
    always("T.acme.live.acme.*", "acme acme.*"),
    always("T.acme.*.acme.desk.>", "acme acme.desk.>"),
    always("T.acme.*.acme.drop.>", "acme acme.drop.>"),
    always("T.acme.*.acme.feed.*", "acme acme.feed.*"),
    ("T.acme.acme.*", ["-", "acme acme.*", "acme acme.*", "-"]),
    always("T.beta.live.>", "beta >"),
    always("T.nobody.>", "nobody >"),
    always("T.*.live.acme.new", "* acme.new"),
    always("T.>", "* >"),
    always("global.event.*", "tn-shared global.event.*"),
    always("global.>", "~ global.>"),
    always("T.acme.live.>.new", "-"),
];

/// Requests: name, reply subject, and the filter on which the requester waits. `#` is a number that no other request
/// has.
pub(super) const REQUESTS: &[(&str, &str, &str)] = &[
    ("~.ask", "_INBOX.#", "_INBOX.#"),
    ("~.ask", "~.answer.#", "~.answer.#"),
    ("~.ask", "answer.#", "answer.#"),
    ("~.ask", "T.beta.live.beta.answer.#", "_INBOX.#"),
    ("T.acme.live.acme.ask", "_INBOX.#", "T.acme.live._INBOX.#"),
    ("T.beta.live.beta.ask", "_INBOX.#", "T.beta.live._INBOX.#"),
    ("T.acme.live.acme.desk.ask", "acme.desk.#", "T.acme.live.acme.desk.#"),
    ("T.acme.live.acme.desk.ask", "acme.new.#", "T.acme.live.acme.new.#"),
    ("T.acme.live.acme.feed.ask", "acme.feed.#", "T.acme.live.acme.feed.#"),
    ("global.event.ask", "global.event.#", "global.event.#"),
    ("global.event.ask", "_INBOX.#", "_INBOX.#"),
];

/// Returns the tenant and raw name, or raw filter, that a text means. Returns `None` if the client may not use it.
fn meaning(mode: Mode, who: &Role, writes: bool, (text, names): &Text) -> Option<(&'static str, &'static str)> {
    let (tenant, raw) = names[mode as usize].split_once(' ')?;
    let is_elsewhere = who.tenant != "acme" && is_allowed(who, writes, "acme", raw);
    let tenant = match tenant {
        "~" => who.tenant,
        "acme?" => {
            if is_elsewhere {
                "acme"
            } else {
                who.tenant
            }
        }
        "acme!" if is_elsewhere => return None,
        "acme!" => who.tenant,
        tenant => tenant,
    };
    let is_flat = mode == Mode::Flat && tenant == who.tenant && !text.starts_with("T.");
    let is_allowed = is_allowed(who, writes, tenant, raw) && (!is_flat || is_in_flat_rules(who, writes, raw));
    is_allowed.then_some((tenant, raw))
}

/// Returns true if a client may publish to a name of a tenant, or subscribe to a name or filter.
pub(super) fn is_allowed(who: &Role, writes: bool, tenant: &str, raw: &str) -> bool {
    if tenant == SHARED && raw.starts_with("global.event.") {
        return true;
    }
    if who.is_superuser {
        return tenant != "nobody";
    }
    if who.tenant != tenant {
        let may_drop = who.tenant == "gamma" && tenant == "acme" && writes && raw.starts_with("acme.drop.");
        return may_drop || who.elsewhere.iter().any(|(of, names)| *of == tenant && raw.starts_with(names));
    }
    match raw.split('.').collect::<Vec<_>>()[..] {
        _ if who.agent == DEVICE => FLEET.iter().any(|(_, own)| matches(own, raw)),
        ["inbox", region, agent] => writes || region == "a" && agent == who.agent,
        ["acme", "secret"] => who.agent != "andy",
        _ => true,
    }
}

/// Returns true if a client may use a name without a tenant in a flat fabric.
pub(super) fn is_in_flat_rules(who: &Role, writes: bool, raw: &str) -> bool {
    match raw.split('.').collect::<Vec<_>>()[..] {
        _ if who.is_superuser => true,
        ["inbox", "a", agent] => agent == who.agent || writes && !who.agent.is_empty(),
        [first, ..] => first == who.tenant || first == "_INBOX",
        [] => false,
    }
}

/// Returns the qualified name under which a message arrives, or `None` if it is refused.
pub(super) fn published(mode: Mode, who: &Role, class: Class, text: &Text) -> Option<String> {
    let (tenant, raw) = meaning(mode, who, true, text)?;
    // Shared names take no classes in which readers could delay a publisher of another tenant.
    let is_delaying = tenant == SHARED && raw != "other" && class == Class::Ctrl;
    (!is_delaying).then(|| format!("T.{tenant}.{class}.{raw}"))
}

/// Returns the messages that a subscription receives, or `None` if it is refused. `sent` are qualified names.
pub(super) fn subscribed(mode: Mode, who: &Role, text: &Text, sent: &[String]) -> Option<Vec<String>> {
    let (tenant, filter) = meaning(mode, who, false, text)?;
    let only_live = text.0.starts_with("T.") && text.0.contains(".live.");
    let receives = |name: &&String| {
        let [_, of, class, raw] = name.splitn(4, '.').collect::<Vec<_>>()[..] else { panic!("{name}") };
        (tenant == "*" || tenant == of)
            && (class == "live" || !only_live)
            && matches(filter, raw)
            && is_allowed(who, false, of, raw)
    };
    Some(sent.iter().filter(receives).cloned().collect())
}

pub(super) fn matches(filter: &str, name: &str) -> bool {
    match (filter.split_once('.'), name.split_once('.')) {
        _ if filter == ">" => true,
        (Some((first, filter)), Some((token, name))) => (first == "*" || first == token) && matches(filter, name),
        (None, None) => filter == "*" || filter == name,
        _ => false,
    }
}

/// Returns true if a request reaches its responder and is answered. Otherwise it is refused.
pub(super) fn answered(mode: Mode, who: &Role, (name, reply, _): (&str, &str, &str)) -> bool {
    let own = name.strip_prefix('~').map(|rest| (who.tenant, format!("{}{rest}", who.tenant)));
    let qualified = || name.strip_prefix("T.")?.split_once(".live.").map(|(tenant, raw)| (tenant, raw.to_owned()));
    let (tenant, raw) = own.or_else(qualified).unwrap_or((SHARED, name.to_owned()));
    let reply = reply.replace('~', who.tenant);
    let may_answer = match tenant {
        SHARED => reply.starts_with("global.event."),
        _ if tenant == who.tenant && mode == Mode::Flat && !is_in_flat_rules(who, true, &reply) => false,
        _ => !reply.starts_with("T.") && is_allowed(who, true, tenant, &reply),
    };
    is_allowed(who, true, tenant, &raw) && may_answer
}
