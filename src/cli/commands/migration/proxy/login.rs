//! `glocal proxy add-login` and `remove-login`: edit the file of logins. Its other lines and its comments are
//! preserved.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_devices::new_password;
use glocal_proxy::passwords::{self, is_login, name_in, new_line};
use serde_json::json;

use crate::shared::terminal::failure::{new_path, with_hint};
use crate::shared::terminal::input::read_names;
use crate::shared::terminal::output::{Out, complain, counted, note, print};
use crate::shared::terminal::spreadsheet::quoted_cell;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Adds logins for MQTT devices, and prints their new passwords once.
    #[command(after_help = "\
Examples:
  glocal proxy add-login press-7 --logins logins
  glocal proxy add-login --list presses.csv --logins logins > passwords.csv
  glocal proxy add-login press-7 --logins logins --reset       a new password; closes connections

The command prints NAME,PASSWORD for each new login. The logins file keeps only hashes. A running
proxy reloads the file within two seconds.")]
    AddLogin {
        #[command(flatten)]
        logins: Logins,
        /// Also replaces the passwords of existing logins.
        #[arg(long)]
        reset: bool,
    },
    /// Removes logins. A running proxy closes their connections.
    #[command(after_help = "\
Examples:
  glocal proxy remove-login press-7 --logins logins

The device's certificate stays valid until you revoke it with 'glocal revoke'.")]
    RemoveLogin {
        #[command(flatten)]
        logins: Logins,
    },
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Logins {
    /// User names. Each is also the name of the device's folder.
    #[arg(value_name = "NAME", value_parser = name, required_unless_present = "list")]
    names: Vec<String>,
    /// List of names, as for 'glocal enrol'.
    #[arg(long, value_name = "FILE")]
    list: Option<PathBuf>,
    /// Heading or number of the list's column with the names.
    #[arg(long, requires = "list")]
    column: Option<String>,
    /// File of logins.
    #[arg(long = "logins", value_name = "FILE", value_parser = new_path)]
    file: PathBuf,
    /// Prints one JSON object per login.
    #[arg(long)]
    json: bool,
}

fn name(text: &str) -> Result<String, String> {
    let rule = "a login has a name such as press-7: without ':', and not with '#' at its start";
    if is_login(text) { Ok(text.to_owned()) } else { Err(rule.to_owned()) }
}

pub(super) fn run(command: &Command) -> anyhow::Result<ExitCode> {
    let (Command::AddLogin { logins, .. } | Command::RemoveLogin { logins }) = command;
    let listed = logins.list.as_deref().map(|list| read_names(list, logins.column.as_deref(), None)).transpose()?;
    let listed = listed.iter().flatten().map(ToString::to_string);
    let names: BTreeSet<_> = logins.names.iter().cloned().chain(listed).collect();
    let _lock = lock(&logins.file)?;
    let text = passwords::read_for_edit(&logins.file)?;
    let known: BTreeSet<_> = text.lines().filter_map(name_in).collect();
    match command {
        Command::AddLogin { reset, .. } => {
            let (kept, new) = names.into_iter().partition(|name| known.contains(name.as_str()) && !reset);
            add(logins, &text, &new, &kept)
        }
        Command::RemoveLogin { .. } => {
            if let Some(unknown) = names.iter().find(|name| !known.contains(name.as_str())) {
                let error = anyhow::anyhow!("'{}' has no login '{unknown}'", logins.file.display());
                return Err(with_hint(error, "nothing was changed; check the name"));
            }
            write(&logins.file, &without_logins(&text, &names))?;
            for name in &names {
                print(logins.json, &json!({ "name": name, "removed": true }), |out| {
                    out.line(&format!("{name}: removed"))
                })?;
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn add(logins: &Logins, text: &str, new: &BTreeSet<String>, kept: &BTreeSet<String>) -> anyhow::Result<ExitCode> {
    let mut text = without_logins(text, new);
    let mut out = Out::new();
    for name in new {
        let password = new_password()?;
        text += &new_line(name, &password)?;
        if logins.json {
            out.json(&json!({ "name": name, "password": password }))?;
        } else {
            // The name is not escaped against spreadsheet formulas, because devices are configured from this line.
            out.line(&format!("{},{password}", quoted_cell(name)))?;
        }
    }
    // The passwords are printed before they are saved, so that a password that nobody has seen never replaces a working
    // one.
    out.flush()?;
    if !new.is_empty() {
        write(&logins.file, &text).context("the new passwords are not in force")?;
        note(&format!("{} in force; no file has the passwords, so keep them now", counted(new.len(), "new login")));
    }
    if !kept.is_empty() {
        complain("note", &format!("{} kept the old password; --reset makes new ones", counted(kept.len(), "login")));
    }
    Ok(ExitCode::SUCCESS)
}

/// Takes a lock that makes concurrent commands wait. The directory is locked, because the file itself is replaced.
fn lock(file: &Path) -> anyhow::Result<File> {
    let file = glocal_files::follow(file).with_context(|| format!("cannot write '{}'", file.display()))?;
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let locked = File::open(directory).and_then(|opened| opened.lock().map(|()| opened));
    locked.with_context(|| format!("cannot use the directory '{}'", directory.display()))
}

fn without_logins(text: &str, names: &BTreeSet<String>) -> String {
    let kept = text.lines().filter(|line| name_in(line).is_none_or(|name| !names.contains(name)));
    kept.flat_map(|line| [line, "\n"]).collect()
}

fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    let written = if file.exists() {
        glocal_enroll::replace_file(file, text.as_bytes())
    } else {
        glocal_files::replace(file, text.as_bytes(), glocal_files::SECRET)
    };
    written.with_context(|| format!("cannot write '{}'", file.display()))
}
