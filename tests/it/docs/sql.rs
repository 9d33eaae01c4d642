//! Runs the commands of the page "From readings to SQL", with a real PostgreSQL in the place of `db.example`.

use std::path::PathBuf;
use std::process::Command;

use super::page::{self, Step};
use super::{built_binary, shell, succeed};
use crate::tidy::{root, text};

pub(super) const PAGE: &str = "docs/start/sql.md";
/// Largest number of commands from `init` to the first query.
const COMMANDS_MAX: usize = 10;

/// The directory of a PostgreSQL server, which ends with this value.
struct Cluster(PathBuf);

impl Cluster {
    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.arg("-c").arg(format!("set -eo pipefail; source run/lib.sh; source run/lib/postgres.sh\n{script}"));
        command.current_dir(root()).env("DB", &self.0);
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = self.shell(r#"postgres_stop "$DB" immediate"#).output();
    }
}

#[test]
fn on_postgres_ten_commands_lead_to_the_first_query() {
    needs!("mosquitto", "openssl", "postgres", "python");
    let text = text(PAGE).unwrap();
    let mut steps = page::steps(&text).unwrap();
    // The first line only keeps the tutorial's files apart from a real fabric.
    assert!(steps[0].command.starts_with("export GLOCAL_DIR="));
    let typed: Vec<&Step> = steps[1..].iter().filter(|step| step.kind != page::Kind::Until).collect();
    assert!(typed[0].command.starts_with("glocal init"));
    assert!(typed[..COMMANDS_MAX].iter().any(|step| step.command.starts_with("psql")));

    succeed(Command::new(root().join("tests/clients/install.sh")).arg("python"));
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster(directory.path().join("db"));
    succeed(&mut cluster.shell(r#"postgres_create "$DB""#));
    let port = std::fs::read_to_string(cluster.0.join("port")).unwrap();
    for step in &mut steps {
        step.command = step.command.replace("db.example", &format!("127.0.0.1:{}", port.trim()));
    }

    // The reader has the database's two files, saves the program, and types the password for psql.
    let program = text.split_once("```python\n").unwrap().1.split_once("```").unwrap().0;
    std::fs::write(directory.path().join("keep.py"), program).unwrap();
    let from = directory.path().display();
    let copy = format!("cp -p '{from}'/{{db/ca.pem,db/password,keep.py}} . && export PGPASSWORD=$(cat password)");
    steps.splice(..0, page::steps(&format!("```console\n$ {copy}\n```\n")).unwrap());
    shell::run(&steps, &built_binary()).unwrap_or_else(|failure| panic!("{PAGE}:{failure}"));
}
