//! Runs the commands in the documents and compares their output.
//!
//! Blocks fenced as `console` in `README.md` and the manual are run; blocks fenced as `sh` or `text` are not. In a
//! block:
//!
//! - `$ command` is a Bash command, and `> more` continues it. `laptop$ command` runs on another machine, which is
//!   another home directory.
//! - The lines up to the next command are its expected output, including standard error. `…` stands for any text within
//!   a line, and a line `...` for any number of lines. If there are no lines, any output is accepted.
//! - The command must end with status 0. A command that must fail is written as `$ ! command`.
//! - A command that ends with `# keeps running` has a terminal of its own. The test goes on after its first line. At
//!   the next heading, it compares the whole output, and ends the command.
//! - `glocal join` reads the last token that a command has printed. The host `hq.example` is this machine.
//!
//! A line `<!-- until: command -->` between blocks is repeated until it succeeds. It waits where a reader is slow
//! enough anyway.
//!
//! The blocks of one document run in one shell, in order, in an empty directory, with `glocal` first in the path. Its
//! brokers get [other ports](ports) than the document names. All its processes end with the shell. `python3` has the
//! package `nats-py`. The page that needs PostgreSQL has [a test of its own](sql), and so does
//! [the one that needs the repository](checkout).
//!
//! | variable | effect |
//! | --- | --- |
//! | `DOCUMENT=tour` | runs only the documents with this text in their names |
//! | `GLOCAL_DEB=FILE` | runs the documents of this Debian package, with the package's binary |
//!
//! tier: complete

mod checkout;
mod page;
mod ports;
mod shell;
mod sql;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Instant;

use crate::tidy::{root, text};

/// Number of documents that run at the same time. They mostly wait.
const THREADS: usize = 3;
/// The folders of the manual, one for each kind of reader.
const FOLDERS: [&str; 6] = ["start", "concepts", "develop", "operate", "reference", "internals"];
/// The first parts of the manual, which are for readers without the repository: start, concepts, develop and operate.
const PARTS_FOR_USERS: usize = 4;
/// The only files of the repository that the README names. Its reader has a clone.
const NAMED_IN_README: [&str; 3] = ["run/test.sh", "run/mesh-up.sh", "mesh-configs/two-region"];

#[test]
fn documents_show_the_real_output() {
    needs!("curl", "jq", "mosquitto", "openssl", "python");
    succeed(Command::new(root().join("tests/clients/install.sh")).arg("python"));
    let extracted = tempfile::tempdir().unwrap();
    let (top, binary) = match std::env::var_os("GLOCAL_DEB") {
        Some(package) => {
            succeed(Command::new("dpkg-deb").arg("--extract").arg(package).arg(extracted.path()));
            (extracted.path().join("usr/share/doc/glocal"), extracted.path().join("usr/bin/glocal"))
        }
        None => (root().to_owned(), built_binary()),
    };
    let only = std::env::var("DOCUMENT").unwrap_or_default();
    let mut pages = Vec::new();
    let has_own_test = |name: &str| [sql::PAGE, checkout::TIERS].contains(&name);
    for document in documents(&top).into_iter().filter(|name| name.contains(&only) && !has_own_test(name)) {
        let text = std::fs::read_to_string(top.join(&document)).unwrap_or_else(|error| panic!("{document}: {error}"));
        let steps = page::steps(&text).unwrap_or_else(|error| panic!("{document}: {error}"));
        if !steps.is_empty() {
            pages.push((document, steps));
        }
    }
    assert!(!pages.is_empty(), "no document with '{only}' in its name has commands");
    // The longest document starts first, so that the test does not end with it alone.
    pages.sort_by_key(|(_, steps)| steps.len());

    let pages = Mutex::new(pages);
    let failures = Mutex::new(Vec::new());
    let next_page = || pages.lock().unwrap().pop();
    let work = || {
        while let Some((document, steps)) = next_page() {
            let began = Instant::now();
            if let Err(failure) = shell::run(&steps, &binary) {
                failures.lock().unwrap().push(format!("{document}:{failure}"));
            }
            println!("{document}: {} commands in {:.1?}", steps.len(), began.elapsed());
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(work);
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn tutorials_work_one_after_another_on_one_machine() {
    needs!("curl", "jq", "mosquitto", "python");
    succeed(Command::new(root().join("tests/clients/install.sh")).arg("python"));
    // The factory closes its tenant, so other tutorials run both before and after it.
    let names = [
        "develop/nats",
        "start/factory",
        "develop/streams",
        "start/tour",
        "develop/http",
        "develop/services",
        "develop/sealing",
        "develop/buckets",
        "develop/java",
        "develop/nats",
    ];
    let pages = names.map(|name| text(&format!("docs/{name}.md")).unwrap());
    // The README's fabric stays on the machine, and keeps the name of its administrator's context.
    let earlier = "```console\n$ glocal init --tenant acme --detach\n$ glocal stop\n```\n".to_owned();
    let steps = page::steps(&(earlier + &pages.concat())).unwrap();
    shell::run(&steps, &built_binary()).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn tutorials_and_guides_name_no_script_of_the_repository() {
    let pages = pages_for_users(&text("docs/SUMMARY.md").unwrap());
    for needed in ["docs/start/tour.md", "docs/operate/fabric.md"] {
        assert!(pages.iter().any(|page| page == needed), "{needed} is not among {pages:?}");
    }
    let mut breaches = Vec::new();
    // The guide to tiers teaches the scripts, and says that it needs a checkout.
    for page in pages.iter().map(String::as_str).filter(|page| *page != checkout::TIERS).chain(["README.md"]) {
        for (number, line) in text(page).unwrap().lines().enumerate() {
            let named =
                scripts(line).filter(|script| !(page.ends_with("README.md") && NAMED_IN_README.contains(script)));
            breaches.extend(named.map(|script| format!("{page}:{}: {script}", number + 1)));
        }
    }
    assert!(breaches.is_empty(), "the packages lack these files:\n  {}", breaches.join("\n  "));
}

#[test]
fn a_script_would_be_found() {
    let found = |line| scripts(line).collect::<Vec<_>>();
    assert_eq!(found("$ ./run/mesh-up.sh --dir mesh; `tests/lint/run.sh`."), ["run/mesh-up.sh", "tests/lint/run.sh"]);
    assert_eq!(found("[a plan](../mesh-configs/cell/fabric.toml)"), ["mesh-configs/cell/fabric.toml"]);
    assert!(found("glocal run -c mesh/run/a.toml; sh mesh/stop.sh; ls /run/systemd").is_empty());
    let summary =
        "# Summary\n[a](A)\n# Start\n- [b](B)\n# Concepts\n# Develop\n# Operate\n  - [c](x/C)\n# Reference\n- [d](D)\n";
    assert_eq!(pages_for_users(summary), ["docs/A", "docs/B", "docs/x/C"]);
}

#[test]
fn charts_show_their_figures() {
    needs!("python");
    let draw = |page: &Path| {
        let output = Command::new("python3").arg(root().join("run/bench/charts.py")).arg(page).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    for name in ["peers", "fairness"] {
        let page = root().join(format!("docs/figures/{name}.md"));
        let chart = std::fs::read_to_string(page.with_extension("svg")).unwrap();
        assert!(draw(&page) == chart, "the chart of {name} is out of date: draw it with run/bench/charts.py");
    }

    let page = tempfile::NamedTempFile::new().unwrap();
    let rows = "| glocal | 1 (1–2) | |\n| a & b | 4 (3–4) | 0.25 |\n| c | – | |\n";
    std::fs::write(&page, format!("# Title\n\nRun.\n\n| load | ms | glocal / this |\n| - | - | - |\n{rows}")).unwrap();
    let chart = draw(page.path());
    for part in [r#"width="55.0""#, r#"width="220.0""#, ">a &amp; b<", ">–<"] {
        assert!(chart.contains(part), "no {part} in {chart}");
    }
}

fn built_binary() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_glocal"))
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the paths of the README and the manual's pages below `top`.
fn documents(top: &Path) -> Vec<String> {
    let pages_in = |folder: &'static str| {
        let entries = std::fs::read_dir(top.join("docs").join(folder)).unwrap();
        entries.map(move |entry| format!("docs/{folder}/{}", entry.unwrap().file_name().to_str().unwrap()))
    };
    let pages = FOLDERS.into_iter().flat_map(pages_in);
    pages.filter(|name| name.ends_with(".md")).chain(["README.md".to_owned()]).collect()
}

/// Returns the paths of the tutorials and guides in the manual's table of contents.
fn pages_for_users(summary: &str) -> Vec<String> {
    // The first heading is the title.
    let parts = summary.split("\n# ").take(1 + PARTS_FOR_USERS);
    let links = parts.flat_map(|part| part.split("](").skip(1)).filter_map(|rest| rest.split(')').next());
    links.map(|link| format!("docs/{link}")).collect()
}

/// Returns the scripts and example configurations of the repository that a line names.
fn scripts(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"-_./".contains(c));
    let paths = words.map(|word| word.trim_start_matches("../").trim_start_matches("./").trim_end_matches('.'));
    paths.filter(|path| {
        path.starts_with("run/")
            || path.starts_with("mesh-configs")
            || (path.ends_with(".sh") && root().join(path).exists())
    })
}

#[test]
fn a_document_that_lies_is_found() {
    let run = |text: &str| shell::run(&page::steps(text).unwrap(), &built_binary());
    let block = |lines: &str| run(&format!("```console\n{lines}\n```\n"));
    block("$ x=1; ls -A | wc -l\n0\n$ echo $x\n1\n$ ! false\n$ cat <<E\n> …\n> E\n…").unwrap();
    assert!(block("$ echo a\nb").unwrap_err().contains("2: 'echo a' printed something else"));
    assert!(block("$ true\n$ false").unwrap_err().contains("3: 'false' ended with status 1"));
    assert!(block("$ exit 0\n$ true").unwrap_err().contains("2: 'exit 0' did not end"));
    block("$ glocal --version\nglocal …").unwrap();
    block("a$ touch ~/file\nb$ ! ls ~/file\na$ ls ~/file").unwrap();

    let follow = "$ echo a > file\n$ tail -f file    # keeps running\na\nb\n$ echo";
    block(&format!("{follow} b >> file")).unwrap();
    assert!(block(&format!("{follow} c >> file")).unwrap_err().contains("3: 'tail -f file' printed something else"));
    run("<!-- until: echo >> file; [ $(wc -l < file) = 3 ] -->\n```console\n$ wc -l < file\n3\n```\n").unwrap();
}

#[test]
fn a_detached_broker_stops_starts_again_and_reports_a_failed_start() {
    let text = "```console
$ ! glocal stop
error: no broker has run in '…': …
hint: pass its directory as --dir
$ ! glocal start
error: there is no broker in '…'
hint: …'glocal init'…
$ GLOCAL_CONFIG_DIR=other glocal init --dir elsewhere --host 192.0.2.1 --no-start
warning: 192.0.2.1 is no address of this machine; …
...
$ glocal init --detach
$ ! glocal stop --dir .
$ glocal whoami
$ glocal stop && glocal stop
$ ! glocal status
error: …
hint: …'glocal start'…
$ ! glocal whoami --connect-timeout 100ms
$ ! GLOCAL_ENROLL_PORT=4222 glocal init --detach
...
error: …4222…
...
error: the broker has ended during its start (exit status: 1)
$ glocal start && glocal start
$ glocal whoami
```
";
    shell::run(&page::steps(text).unwrap(), &built_binary()).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_detached_broker_rotates_its_log() {
    let text = "```console
$ glocal init --dir hub --no-start
$ truncate -s 16M hub/broker.log
$ glocal start --dir hub && glocal stop --dir hub
$ stat -c %s hub/broker.log.1
16777216
$ test -s hub/broker.log
```
";
    shell::run(&page::steps(text).unwrap(), &built_binary()).unwrap_or_else(|failure| panic!("{failure}"));
}
