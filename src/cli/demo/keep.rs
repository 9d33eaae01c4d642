//! Leaving the mesh to the user: contexts for all agents, and commands to copy.

use anyhow::Context as _;

use super::Folder;
use super::mesh::{Mesh, program};
use super::plan::{AGENTS, Fabric, REGION_A};
use super::story::Story;
use crate::cli::context::{Saved, Store};

/// Environment variable for the folder of contexts.
const CONFIG_DIR: &str = "GLOCAL_CONFIG_DIR";

/// Script that stops the brokers, waits for their end and removes a temporary folder. It stops a process only if its
/// command line contains this folder, because process ids are reused.
const STOP: &str = r#"#!/bin/sh
ours() { tr '\0' ' ' <"/proc/$1/cmdline" 2>/dev/null | grep -qF "$dir"; }
for pid in $pids; do ours "$pid" && kill "$pid"; done
for pid in $pids; do while ours "$pid"; do sleep 0.1; done; done
"#;

/// Saves the contexts, keeps the brokers running and prints the commands.
pub(super) fn hand_over(story: &mut Story, mesh: &mut Mesh, fabric: &Fabric, folder: &Folder) -> anyhow::Result<()> {
    let (program, dir) = (program()?, &folder.path);
    let contexts = dir.join("contexts");
    let store = Store { dir: contexts.clone() };
    for agent in AGENTS {
        let (cert, key) = fabric.identity(agent);
        let (server, root) = (vec![format!("tls://{}", mesh.ready(agent.node())?.native_tcp)], fabric.root());
        store.save(agent.name, &Saved { server, root, cert: Some(cert), key: Some(key), node: None })?;
    }
    let socket = mesh.ready(REGION_A)?.socket.display().to_string();
    let pids: Vec<String> = mesh.keep().iter().map(ToString::to_string).collect();
    let (pids, stop) = (pids.join(" "), dir.join("stop.sh"));
    let (dir, contexts, program) = (dir.display(), contexts.display(), program.display());
    let (end, and_remove) = if folder.is_temporary() { ("rm -rf \"$dir\"\n", " and remove it") } else { ("", "") };
    let script = STOP.replacen('\n', &format!("\ndir='{dir}'\npids='{pids}'\n"), 1) + end;
    std::fs::write(&stop, script).with_context(|| format!("cannot write '{}'", stop.display()))?;
    let stop = format!("sh '{}'", stop.display());
    let commands = format!(
        "\nThe mesh is running. Try:\n  \
         export {CONFIG_DIR}='{contexts}'\n  \
         alias glocal='{program}'\n  \
         glocal sub --context anna 'orders.>'                # tenantA in region-b, in one terminal\n  \
         glocal pub --context alice orders.new hello         # tenantA in region-a, in another\n  \
         glocal pub --context bob orders.new hello           # tenantB: the same name, nothing arrives\n  \
         glocal sub --context bob 'T.tenantA.>'              # DENY\n  \
         glocal sub --context admin 'T.*.>'                  # the superuser sees both\n  \
         glocal stream dead --context alice invoices         # the job that no worker completed\n  \
         glocal status --socket '{socket}'\n  \
         tail -f '{dir}'/*.log\n\
         Stop it{and_remove} (processes {pids}):\n  \
         {stop}"
    );
    story.finale(&commands, &serde_json::json!({ "pids": pids, "contexts": contexts.to_string(), "stop": stop }))
}
