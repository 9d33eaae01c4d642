//! Generates `docs/reference/configuration.md` from the table of keys. A test compares the file with the result.

use std::fmt::Write as _;

use glocal_settings::join;

use super::keys::{KEYS, OTHER_VARIABLES};
use super::schema::{Key, Kind, Presence};

/// Returns the text of `docs/reference/configuration.md`.
#[must_use]
pub fn markdown() -> String {
    let mut text = INTRODUCTION.to_owned();
    let (for_cresco, own): (Vec<_>, Vec<_>) = all().into_iter().partition(|(_, key)| is_for_cresco(key));
    for (path, key) in own {
        write_key(&mut text, key, &path);
    }
    text.push_str(VARIABLES);
    for (name, doc) in OTHER_VARIABLES {
        line(&mut text, format_args!("- `{name}`: {doc}."));
    }
    text.push_str(CRESCO);
    for (path, key) in for_cresco {
        write_key(&mut text, key, &path);
    }
    text
}

const INTRODUCTION: &str = "\
# Configuration

<!-- Made from the table in src/node/config/keys.rs.
     After a change there: UPDATE_DOCS=1 cargo test -p glocal-node config -->

A broker reads one file. `glocal check FILE` checks it without opening a port and prints all errors at once, each as
`file:line: key: message`. `glocal run` refuses the same errors. Unknown and duplicate keys are errors in every table.

**Format.** The name of the file decides, in any letter case. A name that ends in `.ini` or `.properties` means
[Cresco's form](#crescos-files). Any other file is TOML. The key `format` gives the version of the file's layout. It is 1
if it is absent, and a release refuses a version that it does not know.

**Precedence**, strongest first:

1. `-D key=value` on the command line;
2. the environment variable `GLOCAL_<KEY>`, with the key in upper case;
3. the environment variable `CRESCO_<KEY>`;
4. the file;
5. the default below.

A value in the file is checked even if a stronger source replaces it. An unknown `-D` key or `GLOCAL_` variable is an
error. An unknown `CRESCO_` variable causes only a note, because it may be meant for Cresco. `[[edges]]` can only be
given in a TOML file.

**Kubernetes** sets variables for each service, such as `GLOCAL_SERVICE_HOST` and `GLOCAL_PORT_32010_TCP` for a service
named `glocal`. They are ignored. So is any variable that ends in `_PORT` and has a value such as `tcp://10.0.0.11:32010`.

**Types.** In a TOML file, values have TOML's types. Everywhere else, all values are text: `true` and `false` (or `1` and
`0`), decimal numbers, and lists separated by commas (`broker_cross_tenant_sinks`: by commas or semicolons). A TOML file
may contain lists in this text form, too. All relative paths start at the directory of the file, also on the command line
and in the environment.

**Secrets** are a path or the PEM text itself, and never appear in errors, log lines or the output of `glocal check`. Give either the key or
its form with `_file`, which is always a path.

**The bundle comes first.** The signed bundle determines which CAs may issue which certificates, which edges carry which
tenants, and which tenants are superusers. A configuration can restrict these permissions. It can extend them in two
keys only, and only for this broker: `broker_cross_tenant_sinks` and `broker_shared_destinations`.

**No hidden gaps.** Settings that would weaken the isolation of tenants without showing it are errors, with the reason.

## Encodings

Configurations, plans, tenants' rule files, contexts and PEM files may be in UTF-8 or UTF-16, with or without a byte order
mark. Lines may end with LF, CRLF or CR. A line that is not UTF-8 is read as Latin-1. In TOML, only comments may be in
Latin-1, because a wrong guess of the encoding would change a value.

## Sizes, durations and times

Configurations, plans and flags accept the same forms. In TOML, a value with a unit needs quotes.

| value | examples | a number alone | refused as ambiguous |
| --- | --- | --- | --- |
| size | `10 GB` (`kB` to `PB`, powers of 1000), `1.5 GiB` (`KiB` to `PiB`, or `Ki` to `Pi`, powers of 1024) | bytes | `10G`, `10 Gb`, `1,5 GB` |
| size per second | a size, or `10 MB/s` | bytes per second | the same |
| bit rate | `64 kbit/s`, `1.5 Gbit/s`, `100 Mbps` | bits per second | `1,5 Gbit/s` |
| duration | `500ms`, `1.5h`, `1h 30m`, `2 days`; the units are `ns`, `us`, `ms`, `s`, `m`, `h`, `d`, `w` and their names | the unit in the name, as in `lame_duck_ms` or `--days`; otherwise seconds | `1M`, months, years |
| time | `2026-05-01T08:00:00Z`, `2026-05-01 10:00+02:00`, or `2026-05-01` for the start of that day in UTC; quotes are optional | refused | a time without a zone, `01/05/2026` |

## Keys

Port 0 lets the system choose, except for `enroll_port`. Sizes and times may have [a unit](#sizes-durations-and-times).
";

const VARIABLES: &str = "
## Other variables

These variables begin with `GLOCAL_`, but are not configuration keys:

";

const CRESCO: &str = "
## Coming from Cresco

A new broker starts secure: security, client certificates and namespacing are on. Cresco's
defaults are in `mesh-configs/cresco-compat.toml` and, in Cresco's form, in `mesh-configs/cresco-compat.ini`.

Keys of Cresco for parts that do not exist here, such as `location` or `activemq_persistent`, are ignored in
every source. `glocal check` and the log name them.

## Cresco's files

- Each line is `key=value` or `key: value`. The value is the rest of the line. It needs no quotes.
- A line that ends in `\\` continues in the next one. In an `.ini` file, a continuation that looks like a key must be indented.
- Lines that begin with `#`, `;` or `!` are comments. Behind a value and a space, `#` or `;` begins a comment in an `.ini`
  file. In a `.properties` file it is an error, because Java would read the comment as a part of the value.
- Keys come before any section, or in the section `[general]`, in any letter case.
- A `.properties` file also has the escapes of `java.util.Properties`, such as `\\:` and `\\u00fc`, and may have `key value`.
- Unlike Java, Glocal removes quotes around a value and white space behind it. A key that is given twice is an error.
- A key that is ignored may have any value.
- There are no `[[edges]]`, so the broker uses [those of the bundle](#edges).

## Names

Three keys select the names that clients may use. They are for the migration from Cresco's flat names to namespaced ones.

| setting | names |
| --- | --- |
| none of them | namespaced: `T.<tenant>.<class>.<name>`. Other names, such as `orders.new`, belong to the caller's tenant |
| `tenant_namespacing = false` | flat, with Cresco's rules: `<tenant>`, `<tenant>.*`, the caller's inbox `<region>_<client>`, and shared names |
| `transition = true` | both together: flat names are mapped to the caller's tenant |
| `strict = true` | namespaced: the flat names that `transition` would map are refused |

## Keys for a move from Cresco
";

/// Keys of Cresco that other brokers need, too.
const FOR_ALL: [&str; 6] = ["regionname", "agentname", "is_global", "is_region", "is_agent", "broker_port"];
/// Keys that Cresco lacks, but that serve only a move from it.
const FOR_A_MOVE: [&str; 4] = ["tenant_id_form", "transition", "strict", "anonymous_tenant"];

fn is_for_cresco(key: &Key) -> bool {
    (key.cresco && !FOR_ALL.contains(&key.name)) || FOR_A_MOVE.contains(&key.name)
}

/// Appends one line. Writing to a `String` cannot fail.
fn line(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    let _ = text.write_fmt(arguments);
    text.push('\n');
}

/// Returns every key with its path. Each table precedes its own keys.
fn all() -> Vec<(String, &'static Key)> {
    fn add(out: &mut Vec<(String, &'static Key)>, parent: &str, keys: &'static [Key]) {
        for key in keys {
            let path = join(parent, key.name);
            out.push((path.clone(), key));
            if let Kind::Tables { keys, .. } = key.kind {
                add(out, &path, keys);
            }
        }
    }
    let mut out = Vec::new();
    add(&mut out, "", KEYS);
    out
}

/// Describes the expected value, unless the default or the name shows it.
fn expected(key: &Key) -> Option<String> {
    match key.kind {
        _ if key.listener.is_some() => None,
        Kind::Bool | Kind::Path | Kind::Text | Kind::Tables { .. } => None,
        Kind::Duration { max, .. } => Some(format!("0 to {max}")),
        Kind::Integer { min, max } => Some(format!("{min} to {max}")),
        // Markdown would read `<` as the start of a tag.
        _ => Some(key.kind.expected().replace('<', "&lt;")),
    }
}

fn default(key: &Key) -> String {
    match key.presence {
        Presence::Required => "Required".to_owned(),
        Presence::Default("") => "Default: empty".to_owned(),
        Presence::Default(value) => format!("Default: `{value}`"),
        Presence::Port(port) => format!("Default: `{port}`"),
        Presence::Absent(meaning) => format!("If not set: {meaning}"),
    }
}

fn write_key(text: &mut String, key: &Key, path: &str) {
    let heading = if path.contains('.') { "####" } else { "###" };
    let mut facts = Vec::from_iter(expected(key).map(|value| format!("Value: {value}")));
    facts.push(default(key));
    facts.extend(key.file_key().map(|file_key| format!("A secret; `{file_key}` is the path of its file")));
    if key.cresco {
        facts.push("Also in Cresco".to_owned());
    }
    line(text, format_args!("\n{heading} {path}\n\n{}\n\n{}.", key.doc, facts.join(". ")));
}
