//! A machine with a directory, contexts and a wall clock of its own, and the broker that runs on it.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

use crate::support::{eventually_blocking, faketime, node, reserved_address};

/// Settings of a broker that nobody dials.
pub(super) const SITE_PORTS: [&str; 2] = ["broker_port=0", "bridge_port=0"];

/// Returns the standard output of a command that has succeeded.
#[track_caller]
pub(super) fn text(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn binary() -> OsString {
    std::env::var_os("MESH_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_glocal").into())
}

pub(super) struct Machine(tempfile::TempDir);

impl Machine {
    pub(super) fn new() -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        machine.set_day(0);
        machine
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Sets the clock to some days from now, also for running processes.
    pub(super) fn set_day(&self, day: impl Into<i64>) {
        self.set_offset(day.into() * 86_400);
    }

    /// Works as [`Self::set_day`] with seconds.
    pub(super) fn set_offset(&self, seconds: i64) {
        std::fs::write(self.path("clock.new"), format!("{seconds:+}\n")).unwrap();
        std::fs::rename(self.path("clock.new"), self.path("clock")).unwrap();
    }

    pub(super) fn command(&self, words: &[&str]) -> Command {
        self.prepared(Command::new(binary()), words)
    }

    /// Returns a command for which the modes of files count, even if it runs as root.
    pub(super) fn without_privileges(&self, words: &[&str]) -> Command {
        if !rustix::process::geteuid().is_root() {
            return self.command(words);
        }
        let mut command = Command::new("setpriv");
        command.args(["--bounding-set=-dac_override", "--inh-caps=-all"]).arg(binary());
        self.prepared(command, words)
    }

    fn prepared(&self, mut command: Command, words: &[&str]) -> Command {
        command.args(words).env_clear().stdout(Stdio::piped()).stderr(Stdio::piped());
        command.env("GLOCAL_DIR", self.path("state")).env("GLOCAL_CONFIG_DIR", self.path("config"));
        command.env("LD_PRELOAD", &*faketime::LIBRARY).env("FAKETIME_TIMESTAMP_FILE", self.path("clock"));
        command.envs(["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"].map(|name| (name, "1")));
        command
    }

    #[track_caller]
    pub(super) fn ok(&self, words: &[&str]) -> String {
        text(&self.command(words).output().unwrap())
    }

    #[track_caller]
    pub(super) fn json(&self, words: &[&str]) -> Value {
        serde_json::from_str(&self.ok(words)).unwrap()
    }

    /// Returns the standard error of a command that must end with this exit code.
    #[track_caller]
    pub(super) fn remarks(&self, code: i32, words: &[&str]) -> String {
        let output = self.command(words).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Starts the broker, and does not wait for it.
    pub(super) fn spawn(&self, define: &[&str], env: &[(&str, &Path)]) -> Broker {
        self.spawn_with(self.command(&[]), define, env)
    }

    /// Works as [`Self::spawn`] with a command that has no arguments yet.
    pub(super) fn spawn_with(&self, mut command: Command, define: &[&str], env: &[(&str, &Path)]) -> Broker {
        let _ = std::fs::remove_file(self.path("ready"));
        let ready = format!("ready_file={}", self.path("ready").display());
        command.args(["run", "-c", self.path("state/node.toml").to_str().unwrap()]);
        for setting in ["quic_port=0", "nats_port=0", "ops_listen=127.0.0.1:0", &ready].iter().chain(define) {
            command.args(["-D", setting]);
        }
        let log = std::fs::File::create(self.path("log")).unwrap();
        let child = command.envs(env.iter().copied()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Broker { child, home: self.0.path().to_owned() }
    }

    pub(super) fn run(&self, define: &[&str]) -> Broker {
        let mut broker = self.spawn(define, &[]);
        eventually_blocking("the broker to be ready", || {
            assert!(broker.child.try_wait().unwrap().is_none(), "the broker has ended");
            self.path("ready").exists().then_some(())
        });
        broker
    }

    pub(super) fn run_site(&self) -> Broker {
        self.run(&SITE_PORTS)
    }
}

/// A running broker, which is killed on drop.
pub(super) struct Broker {
    child: Child,
    home: PathBuf,
}

impl Broker {
    pub(super) fn ask(&self, request: &str) -> Value {
        node::ask(&self.home.join("state/glocal.sock"), request).unwrap_or_default()
    }

    /// Waits until a text in a report contains `part`.
    pub(super) fn shows(&self, request: &str, pointer: &str, part: &str) {
        eventually_blocking(&format!("'{part}' in {pointer}"), || {
            self.ask(request).pointer(pointer)?.as_str()?.contains(part).then_some(())
        });
    }

    /// Waits until the problems on the page contain `part`.
    pub(super) fn page_shows(&self, part: &str) {
        let invitation = self.ask("page");
        let (page, key) = invitation["url"].as_str().unwrap().split_once("/#key=").unwrap();
        let call = |method: &str, route: &str, bearer: &str| -> Value {
            let mut curl = Command::new("curl");
            curl.args([
                "-sS",
                "--noproxy",
                "*",
                "-X",
                method,
                "--oauth2-bearer",
                bearer,
                &format!("{page}/page/{route}"),
            ]);
            serde_json::from_str(&text(&curl.output().unwrap())).unwrap_or_default()
        };
        let secret = call("POST", "secret", key);
        eventually_blocking(&format!("'{part}' on the page"), || {
            call("GET", "state", secret["secret"].as_str().unwrap())["attention"]
                .to_string()
                .contains(part)
                .then_some(())
        });
    }

    pub(super) fn ops(&self) -> SocketAddr {
        let ready: Value = serde_json::from_slice(&std::fs::read(self.home.join("ready")).unwrap()).unwrap();
        ready["ops"].as_str().unwrap().parse().unwrap()
    }

    pub(super) fn metric(&self, name: &str, labels: &[&str]) -> u64 {
        node::metric(self.ops(), name, labels)
    }

    pub(super) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub(super) fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.child), signal).unwrap();
    }

    pub(super) fn kill(&mut self) {
        faketime::kill(&mut self.child);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.home.join("log")).unwrap_or_default();
            eprintln!("--- end of a log, newest first\n{}", log.lines().rev().take(15).collect::<Vec<_>>().join("\n"));
        }
    }
}

/// A running controller with the tenant `acme`.
pub(super) struct Hub {
    pub(super) broker: Broker,
    pub(super) machine: Machine,
    /// Port of clients and of bridges in the plan.
    pub(super) port: u16,
    /// Address of `enroll_port` in the plan.
    pub(super) enroll: SocketAddr,
}

impl Hub {
    pub(super) fn start(flags: &[&str]) -> Self {
        Self::start_with(flags, &[])
    }

    /// `flags` are for `glocal init`, and `define` overrides the broker's configuration.
    pub(super) fn start_with(flags: &[&str], define: &[&str]) -> Self {
        let machine = Machine::new();
        let (port, enroll) = (reserved_address().port(), reserved_address());
        let ports = [port, enroll.port()].map(|port| port.to_string());
        let init = ["init", "--no-start", "--tenant", "acme", "--port", &ports[0], "--enroll-port", &ports[1]];
        machine.ok(&[&init, flags].concat());
        Self { broker: machine.run(define), machine, port, enroll }
    }

    /// Adds a broker. It never opens the ports from `port` on, which only keep the plan free of conflicts.
    pub(super) fn broker_token(&self, name: &str, port: u16) -> String {
        let [port, nats_port] = [port, port + 2].map(|port| port.to_string());
        self.machine.ok(&["token", "create", "--broker", name, "--port", &port, "--nats-port", &nats_port])
    }

    pub(super) fn joined_agent(&self, name: &str) -> Machine {
        let device = Machine::new();
        device.ok(&["join", &self.machine.ok(&["token", "create", "--agent", &format!("acme/hq/{name}")])]);
        device
    }

    /// Moves the clock to a day on which the bundle has expired, and waits for the next bundle.
    pub(super) fn move_clock(&self, day: u32) {
        self.machine.set_day(day);
        eventually_blocking("a new bundle", || (self.broker.ask("status")["bundle"]["state"] == "fresh").then_some(()));
    }
}
