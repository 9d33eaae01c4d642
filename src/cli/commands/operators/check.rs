//! `glocal check`: compiles configurations and reports all errors in them.
//!
//! The command reads certificates, keys and the bundle as a broker does at its start. It opens no port and changes
//! nothing. The exit code is 0 if a broker would start and could serve its streams, as far as that can be determined
//! without opening ports.

use std::path::PathBuf;
use std::process::ExitCode;

use glocal_config::{self, ClientAuth, Config, Loaded, Location, Note, Problem};
use glocal_node::start::{Findings, check_files};
use serde_json::{Value, json};

use crate::shared::terminal::input::key_value;
use crate::shared::terminal::output::{Out, counted, escape};

const EXAMPLES: &str = "\
Examples:
  glocal check node.toml              fails if 'glocal run -c node.toml' would, except for its ports
  glocal check --settings-only agent.ini   before the certificates and the bundle exist

Run it as the broker's user and with the broker's -D options, because it checks the access to files.";

/// Arguments of `glocal check`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Configuration files of brokers.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,

    /// Overrides a setting of the environment and of every file, as in `glocal run`.
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = key_value)]
    define: Vec<(String, String)>,

    /// Checks the settings alone, and not the certificates, keys, bundle and directories that they name.
    #[arg(long)]
    settings_only: bool,

    /// Prints one JSON object per file.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { files, define, settings_only, json } = args;
    let mut out = Out::new();
    let mut all_good = true;
    for file in &files {
        let report = match Config::load(file, &define, glocal_config::environment()) {
            Ok(loaded) if settings_only => Report::of(&loaded, Findings::default()),
            Ok(loaded) => Report::with_files(&loaded),
            Err(errors) => Report { errors: errors.problems().to_vec(), ..Report::default() },
        };
        all_good &= report.errors.is_empty();
        let name = file.display().to_string();
        if json {
            out.json(&report.json(&name))?;
        } else {
            out.lines(report.lines(&name).iter().map(|line| escape(line.as_bytes())))?;
        }
    }
    out.flush()?;
    Ok(if all_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Results for one file.
#[derive(Debug, Default)]
struct Report {
    errors: Vec<Problem>,
    warnings: Vec<Problem>,
    notes: Vec<Problem>,
    /// Broker id and role, if the configuration is valid.
    node: Option<(String, &'static str)>,
    anonymous_tenant: Option<String>,
    /// True if the files were checked, too, and a broker would start.
    is_runnable: bool,
}

impl Report {
    fn with_files(loaded: &Loaded) -> Self {
        let mut found = check_files(&loaded.config);
        if found.lacks_files {
            let advice = "'glocal fabric apply' makes the missing files; --settings-only checks without them";
            found.notes.push(Note {
                is_warning: false,
                problem: Problem::new(Location::file(&loaded.config.file), "", advice),
            });
        }
        Self { is_runnable: found.errors.is_empty(), ..Self::of(loaded, found) }
    }

    fn of(loaded: &Loaded, found: Findings) -> Self {
        let Loaded { config, notes } = loaded;
        let notes = notes.iter().chain(&found.notes);
        let (warnings, plain_notes): (Vec<&Note>, Vec<&Note>) = notes.partition(|note| note.is_warning);
        Self {
            warnings: warnings.into_iter().map(|note| note.problem.clone()).collect(),
            notes: plain_notes.into_iter().map(|note| note.problem.clone()).collect(),
            node: if found.errors.is_empty() { Some((config.node.to_string(), config.role.as_str())) } else { None },
            errors: found.errors,
            is_runnable: false,
            anonymous_tenant: match &config.clients {
                ClientAuth::Required => None,
                ClientAuth::AnonymousAs(tenant) => Some(tenant.to_string()),
            },
        }
    }

    fn lines(&self, file: &str) -> Vec<String> {
        let kinds: [(&str, &[Problem]); 3] =
            [("", &self.errors), ("warning: ", &self.warnings), ("note: ", &self.notes)];
        let mut lines: Vec<String> = kinds
            .iter()
            .flat_map(|(kind, problems)| problems.iter().map(move |problem| format!("{kind}{problem}")))
            .collect();
        lines.push(self.summary(file));
        lines
    }

    fn summary(&self, file: &str) -> String {
        let Some((node, role)) = &self.node else {
            return format!("{file}: refused, {}", counted(self.errors.len(), "error"));
        };
        let clients = match &self.anonymous_tenant {
            None => "clients need a certificate".to_owned(),
            Some(tenant) => format!("clients without a certificate are tenant \"{tenant}\""),
        };
        format!("{file}: ok, {role} {node}, {clients}")
    }

    fn json(&self, file: &str) -> Value {
        let list = |problems: &[Problem]| problems.iter().map(problem_json).collect::<Value>();
        let unsupported = self.errors.iter().filter(|error| error.is_unsupported());
        json!({
            "file": file,
            "ok": self.errors.is_empty(),
            "runnable": self.is_runnable,
            "node": self.node.as_ref().map(|(node, _)| node),
            "role": self.node.as_ref().map(|(_, role)| role),
            "anonymous_tenant": self.anonymous_tenant,
            "errors": list(&self.errors),
            "unsupported": unsupported.map(problem_json).collect::<Value>(),
            "warnings": list(&self.warnings),
            "notes": list(&self.notes),
        })
    }
}

fn problem_json(problem: &Problem) -> Value {
    json!({
        "place": problem.location.to_string(),
        "line": problem.location.line_number(),
        "key": problem.path,
        "message": problem.message,
        "text": problem.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(text: &str) -> Report {
        match glocal_config::compile(text, "node.toml".as_ref(), &[], []) {
            Ok(loaded) => Report::of(&loaded, Findings::default()),
            Err(errors) => Report { errors: errors.problems().to_vec(), ..Report::default() },
        }
    }

    const BASE: &str = "regionname = \"a\"\nagentname = \"b\"\nis_region = true\n";

    #[test]
    fn overrides_are_key_and_value() {
        assert_eq!(key_value("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(key_value("a="), Ok(("a".to_owned(), String::new())));
        assert!(key_value("a").is_err() && key_value("=b").is_err());
    }

    #[test]
    fn a_refused_file_lists_all_errors_and_counts_them() {
        let lines = report("colour = 1\n").lines("node.toml");
        assert_eq!(lines.last().map(String::as_str), Some("node.toml: refused, 4 errors"));
        assert_eq!(lines.len(), 5);
    }

    #[test]
    fn values_that_are_not_supported_are_listed_apart() {
        let json = report(&format!("{BASE}tenant_id_form = \"opaque\"\nbroker_port = \"x\"\n")).json("node.toml");
        assert_eq!(json["runnable"], false);
        assert_eq!(json["errors"].as_array().unwrap().len(), 2);
        assert_eq!(json["unsupported"].as_array().unwrap().len(), 1);
        assert_eq!(json["unsupported"][0]["key"], "tenant_id_form");
        assert_eq!(json["unsupported"][0]["line"], 4);
    }

    #[test]
    fn anonymous_clients_are_reported() {
        let report = report(&format!("{BASE}broker_require_client_auth = false\nanonymous_tenant = \"guests\"\n"));
        assert_eq!(report.json("x")["anonymous_tenant"], "guests");
        let lines = report.lines("node.toml");
        assert!(lines[0].starts_with("warning: node.toml:5: anonymous_tenant: "), "{lines:?}");
        assert!(lines.last().unwrap().contains("clients without a certificate are tenant \"guests\""), "{lines:?}");
    }

    #[test]
    fn a_missing_file_is_named_although_another_error_contains_its_name() {
        let text = format!("{BASE}fabric_root = \"absent.pem\"\nbundle = \"absent\"\n");
        let loaded = glocal_config::compile(&text, "node.toml".as_ref(), &[], []).unwrap();
        let keys: Vec<_> = Report::with_files(&loaded).errors.into_iter().map(|error| error.path).collect();
        assert_eq!(keys, ["fabric_root", "node_key", "bundle", "node_certificate"]);
    }

    #[test]
    fn missing_files_are_errors_unless_only_the_settings_are_checked() {
        let loaded = glocal_config::compile(BASE, "node.toml".as_ref(), &[], []).unwrap();
        let lines = Report::with_files(&loaded).lines("node.toml");
        assert!(lines[0].starts_with("node.toml: fabric_root: root.pem: cannot be read"), "{lines:?}");
        assert!(lines.iter().any(|line| line.contains("--settings-only")), "{lines:?}");
        assert!(lines.last().unwrap().starts_with("node.toml: refused"), "{lines:?}");
        let json = report(BASE).json("node.toml");
        assert_eq!(json["ok"], true);
        assert_eq!(json["runnable"], false);
    }
}
