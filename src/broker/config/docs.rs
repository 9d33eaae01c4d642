//! Generates `docs/reference/configuration.md` from the table of settings. A test compares the file with the result.

use std::fmt::Write as _;

use glocal_settings::join;

use super::keys::{KEYS, OTHER_VARIABLES};
use super::schema::{Key, Kind, Presence};

/// Returns the text of `docs/reference/configuration.md`.
#[must_use]
pub fn markdown() -> String {
    let mut text = INTRODUCTION.to_owned();
    let (for_cresco, general): (Vec<_>, Vec<_>) = all_keys().into_iter().partition(|(_, key)| is_for_cresco(key));
    for (path, key) in general {
        write_key(&mut text, key, &path);
    }
    text.push_str(VARIABLES);
    for (name, doc) in OTHER_VARIABLES {
        write_line(&mut text, format_args!("- `{name}`: {doc}."));
    }
    text.push_str(CRESCO);
    for (path, key) in for_cresco {
        write_key(&mut text, key, &path);
    }
    text
}

const INTRODUCTION: &str = "\
# Configuration

<!-- Made from the table in src/broker/config/keys.rs.
     After a change there: UPDATE_DOCS=1 cargo test -p glocal-config -->

This page lists the settings of a broker. A broker reads them from one configuration file. The
settings of the whole fabric are in [the plan](plan.md).

`glocal check FILE` checks a configuration without opening a port. It prints all errors at once,
each as `file:line: key: message`. `glocal run` refuses to start with the same errors. An unknown or
duplicate setting is an error in every table.

**Format.** The file name determines the format, in any letter case. A file whose name ends in
`.ini` or `.properties` has [Cresco's format](#crescos-files). Any other file is TOML. The setting
`format` gives the version of the file's layout, and is 1 by default. A release refuses a version
that it does not know.

**Precedence.** A broker takes each setting from the first of these sources that has it:

1. `-D key=value` on the command line;
2. the environment variable `GLOCAL_<KEY>`, with the setting's name in upper case;
3. the environment variable `CRESCO_<KEY>`;
4. the file;
5. the default on this page.

The broker checks a value in the file even if another source overrides it. An unknown `-D` setting
or `GLOCAL_` variable is an error. An unknown `CRESCO_` variable causes only a note, because it may
be meant for Cresco. Only a TOML file can contain `[[edges]]`.

**Kubernetes** sets environment variables for each service, such as `GLOCAL_SERVICE_HOST` and
`GLOCAL_PORT_32010_TCP` for a service named `glocal`. The broker ignores these variables. It also
ignores any variable whose name ends in `_PORT` and whose value looks like `tcp://10.0.0.11:32010`.

**Types.** In a TOML file, values have TOML's types. In every other source, values are text. A
boolean is `true`, `false`, `1` or `0`, and a number is decimal. Commas separate the entries of a
list, and `broker_cross_tenant_sinks` also accepts semicolons. A TOML file may contain lists in this
text form too.

**Paths.** A relative path starts at the directory of the configuration file. This also applies to
paths on the command line and in the environment.

**Secrets.** The value of a secret is either a path or the PEM text itself. Each secret also has a
second setting with the suffix `_file`, whose value is always a path. Use only one of the two
settings. Secrets never appear in errors, log lines or the output of `glocal check`.

**The bundle takes priority.** The bundle holds the fabric's signed rules. It determines which CAs
may issue which certificates, which edges carry which tenants, and which tenants are superusers. A
configuration can restrict these permissions. Only two settings can extend them, and only for this
broker: `broker_cross_tenant_sinks` and `broker_shared_destinations`.

**Unsafe settings are errors.** The broker refuses settings that would silently weaken the isolation
of tenants, and prints the reason. An example is an `anonymous_tenant` that is a superuser. A
setting that explicitly turns a check off, such as `broker_security_enabled = false`, only causes a
warning.

## Encodings

Configurations, plans, tenant files, contexts, device lists, login files and PEM files are UTF-8, or
UTF-16 with a byte order mark, as PowerShell writes it. Lines may end with LF, CRLF or CR.

Glocal never guesses an encoding, because a wrong guess would change a value. If a value has bytes
that are not valid text, such as a letter in Latin-1, the error names the line. Save the file as
UTF-8 in that case. Comments may have such bytes, and a command that rewrites the file replaces them
with U+FFFD.

## Sizes, durations and times

Configurations, plans and flags accept the same notation. In TOML, a value with a unit needs quotes.

| value | examples | a plain number means | refused as ambiguous |
| --- | --- | --- | --- |
| size | `10 GB` (`kB` to `PB`, powers of 1000), `1.5 GiB` (`KiB` to `PiB`, or `Ki` to `Pi`, powers of 1024) | bytes | `10G`, `10 Gb`, `1,5 GB` |
| size per second | a size, or `10 MB/s` | bytes per second | the same |
| bit rate | `64 kbit/s`, `1.5 Gbit/s`, `100 Mbps` | bits per second | `1,5 Gbit/s` |
| duration | `500ms`, `1.5h`, `1h 30m`, `2 days`; the units are `ns`, `us`, `ms`, `s`, `m`, `h`, `d`, `w` and their names | the unit in the name, as in `lame_duck_ms` or `--days`; otherwise seconds | `1M`, months, years |
| time | `2026-05-01T08:00:00Z`, `2026-05-01 10:00+02:00`, or `2026-05-01` for the start of that day in UTC; quotes are optional | refused | a time without a zone, `01/05/2026` |

## Keys

If a port is 0, the operating system chooses one. `enroll_port` cannot be 0. Sizes and durations may
have [a unit](#sizes-durations-and-times).
";

const VARIABLES: &str = "
## Other variables

These environment variables begin with `GLOCAL_`, but are not settings of a broker:

";

const CRESCO: &str = "
## Coming from Cresco

Cresco is Glocal's predecessor. A new Glocal broker has secure defaults: security checks, client
certificates and namespacing are all on. Cresco's defaults are in `mesh-configs/cresco-compat.toml`,
and in Cresco's format in `mesh-configs/cresco-compat.ini`.

The broker ignores Cresco's settings for features that Glocal lacks, such as `location` or
`activemq_persistent`, in every source. `glocal check` and the log list the ignored settings.

## Cresco's files

- Each line is `key=value` or `key: value`. The value is the rest of the line, and needs no quotes.
- A line that ends in `\\` continues on the next line. In an `.ini` file, indent a continuation line
  that looks like a setting.
- A line that begins with `#`, `;` or `!` is a comment.
- In an `.ini` file, `#` or `;` after a value and a space also begins a comment. In a `.properties`
  file, such a comment is an error, because Java would read it as part of the value.
- Settings must come before the first section, or in the section `[general]`, in any letter case.
- A `.properties` file may also use the escapes of `java.util.Properties`, such as `\\:` and
  `\\u00fc`, and the form `key value`.
- Unlike Java, Glocal removes the quotes around a value and the white space after it. A duplicate
  setting is an error.
- An ignored setting may have any value.
- These files cannot contain `[[edges]]`, so the broker uses [its edges in the bundle](#edges).

## Names

Three settings select the form of the subjects that clients may use. These settings support the
migration from Cresco's flat names to namespaced names.

| setting | accepted names |
| --- | --- |
| none of them | Namespaced names, `T.<tenant>.<class>.<name>`. Any other name, such as `orders.new`, belongs to the client's tenant. |
| `tenant_namespacing = false` | Flat names, with Cresco's rules: `<tenant>`, `<tenant>.*`, the client's inbox `<region>_<client>`, and shared names. |
| `transition = true` | Both forms. The broker maps a flat name into the client's tenant. |
| `strict = true` | Namespaced names. The broker refuses the flat names that `transition` would map. |

## Keys for a move from Cresco
";

/// Settings from Cresco that every broker needs, so they are listed in the general section.
const GENERAL_CRESCO_KEYS: [&str; 6] = ["regionname", "agentname", "is_global", "is_region", "is_agent", "broker_port"];
/// Settings that Cresco lacks, but that are only used for a migration from Cresco.
const MIGRATION_KEYS: [&str; 4] = ["tenant_id_form", "transition", "strict", "anonymous_tenant"];

fn is_for_cresco(key: &Key) -> bool {
    (key.cresco && !GENERAL_CRESCO_KEYS.contains(&key.name)) || MIGRATION_KEYS.contains(&key.name)
}

/// Appends one line. Writing to a `String` cannot fail.
fn write_line(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    let _ = text.write_fmt(arguments);
    text.push('\n');
}

/// Returns every setting with its path. Each table precedes its own settings.
fn all_keys() -> Vec<(String, &'static Key)> {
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

fn describe_default(key: &Key) -> String {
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
    facts.push(describe_default(key));
    facts.extend(key.file_key().map(|file_key| format!("This is a secret; `{file_key}` can name its file")));
    if key.cresco {
        facts.push("Cresco has a setting with this name".to_owned());
    }
    write_line(text, format_args!("\n{heading} {path}\n\n{}\n\n{}.", key.doc, facts.join(". ")));
}
