//! A PostgreSQL server with a saved dump.

use std::path::PathBuf;
use std::process::Command;

use super::running::Running;
use super::saved;
use crate::tidy::root;

/// Glocal verifies the server's certificate at the sample's time, so `openssl` gets that clock, too.
const RESTORE: &str = r#"
    openssl() { "$REPO/run/faketime.sh" -f "$OFFSET" openssl "$@"; }
    free_ports() { say "$PORT"; }
    postgres_create "$DB" 'fsync = off'
    gzip --decompress <"$DUMP" | postgres_psql "$DB" glocal >/dev/null"#;

/// The server stops when this value is dropped.
pub(super) struct Database {
    dir: PathBuf,
    pub(super) url: String,
}

impl Database {
    /// Starts a server in the sample's folder `database`.
    pub(super) fn restore(fabric: &Running, dump: &str, port: u16) -> Self {
        let url = format!("postgresql://glocal@127.0.0.1:{port}/glocal");
        let database = Self { dir: fabric.sample.path("database"), url };
        let mut restore = database.shell(RESTORE);
        restore.env("DUMP", saved(&fabric.sample.release, dump));
        restore.env("PORT", port.to_string()).env("OFFSET", format!("{:+}", fabric.offset_s - 60));
        let output = restore.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        database
    }

    pub(super) fn query(&self, sql: &str) -> String {
        let output = self.shell(r#"postgres_sql "$DB" "$SQL""#).env("SQL", sql).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.arg("-c").arg(format!("set -eo pipefail; source run/lib.sh; source run/lib/postgres.sh\n{script}"));
        command.current_dir(root()).env("DB", &self.dir);
        command
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = self.shell(r#"postgres_stop "$DB" immediate"#).status();
    }
}
