//! A broker and its commands work in a directory whose path is longer than the address of a socket.
//!
//! tier: complete

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};

use crate::support::{eventually_blocking, reserved_address};

/// The directory of a detached broker, which is stopped with this value.
struct Home {
    dir: PathBuf,
    top: tempfile::TempDir,
}

impl Home {
    fn run(&self, line: &str) -> Output {
        let binary = std::env::var_os("MESH_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_glocal").into());
        let mut command = Command::new(binary);
        command.args(line.split(' ')).env_clear().current_dir(self.top.path());
        command.env("GLOCAL_DIR", &self.dir).env("GLOCAL_CONFIG_DIR", self.dir.with_file_name("contexts"));
        command.env("GLOCAL_QUIC_PORT", "0").env("GLOCAL_BRIDGE_PORT", "0").env("GLOCAL_NATS_PORT", "0");
        command.env("GLOCAL_OPS_LISTEN", "off").output().unwrap()
    }

    /// Returns all that a command has printed, which must succeed.
    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.run("stop");
    }
}

#[test]
fn commands_reach_a_broker_in_a_long_directory() {
    let top = tempfile::tempdir().unwrap();
    let home = Home { dir: top.path().join("100% a long name/".repeat(20)).join("state"), top };
    let [port, enroll] = [(); 2].map(|()| reserved_address().port());
    home.ok(&format!("init --tenant acme --port {port} --enroll-port {enroll} --no-start"));
    home.ok("start");
    let socket = home.dir.join("glocal.sock");
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(home.ok("start").contains("already running"));

    eventually_blocking("the store to open", || home.run("stream create events").status.success().then_some(()));
    for line in ["status", "reload", "sessions", "stream check", "backup backups --key-file backup.key"] {
        home.ok(line);
    }

    home.ok("stop");
    assert!(!socket.exists());
    let errors = String::from_utf8(home.run("status").stderr).unwrap();
    assert!(errors.contains(socket.to_str().unwrap()) && errors.contains("is the broker running"), "{errors}");
}
