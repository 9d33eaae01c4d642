//! Runs the steps of one document in one shell.

use std::path::Path;
use std::process::Command;

use super::page::{Kind, Step, matches};
use super::ports::Ports;
use crate::tidy::root;

/// Time limit for all commands of one document.
const DEADLINE_SECONDS: u32 = 300;
/// The controller's host in the documents.
const HOST: &str = "hq.example";

/// The beginning of each script. `$1` is its temporary directory. The names are long, because the document shares them.
const PRELUDE: &str = r#"
document_dir=$1
# Brokers outlive the commands that start them. They inherit this variable, by which the script finds its own processes.
export DOCUMENT_RUN=$document_dir
document_end() {
    unset DOCUMENT_RUN
    jobs -p | xargs -r kill -KILL
    grep -lsxzF "DOCUMENT_RUN=$document_dir" /proc/[0-9]*/environ | cut -d / -f 3 | xargs -r kill -KILL
}
trap document_end EXIT
document_machine() { export HOME=$document_dir/home-$1; export GLOCAL_DIR=$HOME/.local/share/glocal; mkdir -p "$HOME"; }
document_token() { cat "$document_dir"/results/*.out | grep '^glocal1,' | tail -n 1; }
document_status() { echo "$1" >"$2.status"; [ "$1" = 0 ] || exit 1; }
document_until() {
    local deadline=$((SECONDS + 60))
    until "$@"; do [ $SECONDS -lt $deadline ] || return 1; sleep 0.1; done
}
document_has_lines() { [ -e "$1" ] && [ "$(wc -l <"$1")" -ge "$2" ]; }
"#;

/// Runs all steps. An error names the line of the first difference.
pub(super) fn run(steps: &[Step], binary: &Path) -> Result<(), String> {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    for name in ["bin", "results", "cwd"] {
        std::fs::create_dir(directory.join(name)).unwrap();
    }
    std::os::unix::fs::symlink(binary, directory.join("bin/glocal")).unwrap();
    let ports = Ports::claim();
    std::fs::write(directory.join("script"), script(steps, &ports)).unwrap();

    let python = root().join("tests/clients/python/.venv/bin");
    let path =
        format!("{}/bin:{}:{}", directory.display(), python.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("timeout");
    command
        .args(["--kill-after=5", &DEADLINE_SECONDS.to_string(), "bash"])
        .arg(directory.join("script"))
        .arg(directory);
    command.current_dir(directory.join("cwd")).env_clear().env("PATH", path).env("NO_COLOR", "1");
    let shell = command.output().unwrap();

    let mut unfinished = Ok(());
    for (index, step) in steps.iter().enumerate() {
        let read = |suffix| {
            let bytes = std::fs::read(directory.join(format!("results/{index:04}.{suffix}")));
            bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).ok()
        };
        // The script has ended within the section of this command, so a later step has the reason.
        if step.kind == Kind::KeepsRunning && read("started").is_some() && read("out").is_none() {
            unfinished = Err(format!("{}: the script has ended while '{}' ran: {shell:?}", step.line, step.command));
            continue;
        }
        let printed = ports.in_output(&read("out").unwrap_or_default());
        let expected: Vec<String> = step.expected.iter().map(|line| line.replace(HOST, "localhost")).collect();
        let problem = match read("status").as_deref().map(str::trim) {
            Some("0") if matches(&expected, &printed.lines().collect::<Vec<_>>()) => continue,
            Some("0") => format!("printed something else than:\n{}", step.expected.join("\n")),
            Some(other) => format!("ended with status {other}"),
            None => format!("did not end within {DEADLINE_SECONDS} s, or ended its shell ({})", shell.status),
        };
        return Err(format!("{}: '{}' {problem}\n--- it printed:\n{printed}", step.line, step.command));
    }
    unfinished
}

/// Returns a script that writes each command's output and status to separate files.
fn script(steps: &[Step], ports: &Ports) -> String {
    let mut lines = vec![PRELUDE.to_owned()];
    let mut machine = None;
    let mut at_end_of_section = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        if machine.replace(&step.machine) != Some(&step.machine) {
            lines.push(format!("document_machine '{}'", step.machine));
        }
        let result = format!("\"$document_dir\"/results/{index:04}");
        let command = ports.in_command(&step.command).replace(HOST, "localhost");
        let command = if command.starts_with("glocal join") { format!("document_token | {command}") } else { command };
        let record = format!("document_status $? {result}");
        match step.kind {
            Kind::Once => lines.push(format!("{{\n{command}\n}} >{result}.out 2>&1 </dev/null; {record}")),
            Kind::Until => {
                lines.push(format!("document_try() {{\n{command}\n}} >{result}.out 2>&1 </dev/null"));
                lines.push(format!("document_until document_try; {record}"));
            }
            Kind::KeepsRunning => {
                lines.push(format!("{command} >{result}.live 2>&1 </dev/null & document_job_{index}=$!"));
                lines.push(format!("document_until document_has_lines {result}.live 1 || exit 1"));
                lines.push(format!("touch {result}.started"));
                let count = step.expected.iter().filter(|line| line.trim() != "...").count();
                at_end_of_section.push(format!("document_until document_has_lines {result}.live {count}"));
                at_end_of_section.push(format!("cp {result}.live {result}.out; {record}"));
                at_end_of_section.push(format!("kill $document_job_{index}; wait $document_job_{index}"));
            }
        }
        if steps.get(index + 1).is_none_or(|next| next.section != step.section) {
            lines.append(&mut at_end_of_section);
        }
    }
    lines.join("\n") + "\n"
}
