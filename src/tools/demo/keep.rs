//! `glocal demo --keep`: leaves the brokers running, saves the connection settings (*contexts*) of its clients, and
//! prints commands to try.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use anyhow::Context as _;
use glocal_core::text::shell_word;

use glocal_protocol::{Invitation, Request};

use super::brokers::{Brokers, ask, program};
use super::plan::{AGENTS, ALICE, Fabric, GLOBAL, REGION_A};
use super::story::Transcript;
use super::{Context, Folder};

/// Environment variable for the folder of contexts.
const CONFIG_DIR: &str = "GLOCAL_CONFIG_DIR";

/// Script that stops the brokers, waits for them to exit and removes a temporary folder. It stops a process only if its
/// command line contains this folder, because process ids are reused.
const STOP: &str = r#"#!/bin/sh
ours() { tr '\0' ' ' 2>/dev/null <"/proc/$1/cmdline" | grep -qF "$dir"; }
for pid in $pids; do ours "$pid" && kill "$pid"; done
for pid in $pids; do while ours "$pid"; do sleep 0.1; done; done
"#;

/// Saves the contexts, keeps the brokers running and prints the commands.
pub(super) fn hand_over(
    story: &mut Transcript,
    brokers: &mut Brokers,
    fabric: &Fabric,
    folder: &Folder,
) -> anyhow::Result<()> {
    let program = program()?;
    let dir = &folder.path;
    let contexts = dir.join("contexts");
    for agent in AGENTS {
        let (cert, key) = fabric.identity(agent);
        let server = format!("tls://{}", brokers.ready(agent.node())?.native_tcp);
        story.host().save_context(&contexts, Context { name: agent.name, server, root: fabric.root(), cert, key })?;
    }
    let socket = word(&brokers.ready(REGION_A)?.socket);
    let http = brokers.ready(REGION_A)?.http;
    let (cert, key) = fabric.identity(ALICE);
    let curl = format!("curl --cacert {} --cert {} --key {}", word(&fabric.root()), word(&cert), word(&key));
    let invitation: Invitation = ask(&brokers.ready(GLOBAL)?.socket, &Request::Page)
        .context("the broker does not answer on its operators' socket")?;
    let page = invitation.url.unwrap_or_default();
    let home_socket = word(&brokers.ready(GLOBAL)?.socket);
    let pids: Vec<String> = brokers.keep().iter().map(ToString::to_string).collect();
    let pids = pids.join(" ");
    let stop = dir.join("stop.sh");
    let dir = word(dir);
    let contexts_word = word(&contexts);
    // A shell reads the value of an alias twice: when it is defined, and when it is used.
    let program = shell_word(word(&program));
    let and_remove = if folder.is_temporary() { " and remove it" } else { "" };
    let script = stop_script(&folder.path, &pids, folder.is_temporary());
    std::fs::write(&stop, script).with_context(|| format!("cannot write '{}'", stop.display()))?;
    let stop = format!("sh {}", word(&stop));
    let commands = format!(
        "\nThe fabric is running. Try:\n  \
         export {CONFIG_DIR}={contexts_word}\n  \
         alias glocal={program}\n  \
         glocal sub --context anna 'orders.>'                # tenantA in region-b, in one terminal\n  \
         glocal pub --context alice orders.new hello         # tenantA in region-a, in another\n  \
         glocal pub --context bob orders.new hello           # tenantB: the same name, nothing arrives\n  \
         glocal sub --context bob 'T.tenantA.>'              # DENY\n  \
         glocal sub --context admin 'T.*.>'                  # the superuser sees both\n  \
         glocal stream dead --context alice invoices         # the job that no worker completed\n  \
         glocal stream info --context anna readings          # the copy of the site's stream, with its lag\n  \
         {curl} https://{http}/v1/streams\n  \
         glocal status --socket {socket}\n  \
         tail -f {dir}/*.log\n\
         Its dashboard; the address works once, and the command prints another:\n  \
         {page}\n  \
         glocal page --socket {home_socket}\n\
         Stop it{and_remove} (processes {pids}):\n  \
         {stop}"
    );
    story.finale(
        &commands,
        &serde_json::json!({ "pids": pids, "contexts": contexts.display().to_string(), "stop": stop, "page": page }),
    )
}

fn stop_script(dir: &Path, pids: &str, removes: bool) -> String {
    let variables = format!("\ndir={}\npids='{pids}'\n", word(dir));
    // The variables go after the first line, which names the shell.
    let mut script = STOP.replacen('\n', &variables, 1);
    if removes {
        script.push_str("rm -rf \"$dir\"\n");
    }
    script
}

fn word(path: &Path) -> String {
    shell_word(path.as_os_str().as_bytes())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_script_stops_and_removes_a_mesh_in_a_folder_of_any_name() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("o'brien; $x");
        std::fs::create_dir(&dir).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo; read -r line"]).arg(&dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut broker = command.spawn().unwrap();
        // The command line of a process is empty until the process runs.
        broker.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let script = stop_script(&dir, &broker.id().to_string(), true);
        assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
        assert_eq!(broker.wait().unwrap().code(), None, "a signal ends the broker");
        assert!(!dir.exists());
    }
}
