//! Today's binary on the files of a sample. libfaketime sets its wall clock to the sample's time, because the files
//! expire.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::Sample;
use crate::support::{eventually_blocking, faketime};

/// Directory in which the release has made its samples. Contexts and configurations name it.
const ORIGIN: &str = "/tmp/glocal-sample";

/// The brokers of a sample, which end with this value.
pub(super) struct Running {
    brokers: Vec<Child>,
    /// Difference between the sample's clock and the real one, in seconds.
    pub(super) offset_s: i64,
    pub(super) sample: Sample,
    /// Certificates and bundles name the ports of the brokers. So runs of one test take turns, by binding one more
    /// port.
    _turn: TcpListener,
}

impl Running {
    pub(super) fn new(sample: Sample, turn_port: u16) -> Self {
        let turn = eventually_blocking("the ports of the sample", || TcpListener::bind(("127.0.0.1", turn_port)).ok());
        move_paths(&sample);
        let now_s = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap();
        Self { brokers: Vec::new(), offset_s: sample.now.0 - now_s, sample, _turn: turn }
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let binary = std::env::var_os("MESH_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_glocal").into());
        let mut command = Command::new(binary);
        command.args(arguments).current_dir(self.sample.dir()).stdin(Stdio::null()).env_clear();
        command.env("GLOCAL_CONFIG_DIR", self.sample.path("contexts")).env("GLOCAL_DIR", self.sample.path("hq"));
        command.env("LD_PRELOAD", &*faketime::LIBRARY).env("FAKETIME", format!("{:+}", self.offset_s));
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1");
        command
    }

    /// Starts a broker with the arguments of `glocal run`.
    pub(super) fn start(&mut self, arguments: &[&str]) {
        self.spawn(&[&["run"], arguments].concat());
    }

    /// Starts a command that keeps running, and that ends with the brokers.
    pub(super) fn spawn(&mut self, arguments: &[&str]) {
        let log = File::options().create(true).append(true).open(self.sample.path("brokers.log")).unwrap();
        let broker = self.command(arguments).stdout(Stdio::null()).stderr(log).spawn();
        self.brokers.push(broker.unwrap());
    }

    pub(super) fn kill_brokers(&mut self) {
        for mut broker in self.brokers.drain(..) {
            faketime::kill(&mut broker);
        }
    }

    fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Returns the output of a command that must succeed.
    pub(super) fn text(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.text(&[arguments, &["--json"]].concat())).unwrap()
    }

    /// Returns the output of a command with `--json` as a list of its lines.
    pub(super) fn json_lines(&self, arguments: &[&str]) -> Value {
        let text = self.text(&[arguments, &["--json"]].concat());
        text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
    }

    /// Returns the error of a command that must fail.
    pub(super) fn error(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Waits until a command that changes nothing succeeds.
    pub(super) fn await_success(&self, arguments: &[&str]) {
        self.await_output(arguments, |_| true);
    }

    /// Waits until a command that changes nothing succeeds with a wanted output, and returns that.
    pub(super) fn await_output(&self, arguments: &[&str], is_wanted: impl Fn(&str) -> bool) -> String {
        eventually_blocking(&arguments.join(" "), || {
            let output = Some(self.output(arguments)).filter(|output| output.status.success())?;
            String::from_utf8(output.stdout).ok().filter(|text| is_wanted(text))
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill_brokers();
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.sample.path("brokers.log")).unwrap_or_default());
        }
    }
}

/// Makes the absolute paths in all TOML files point to the copy.
pub(super) fn move_paths(sample: &Sample) {
    move_paths_in(sample.dir(), sample.dir().to_str().unwrap());
}

fn move_paths_in(folder: &Path, copy: &str) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            move_paths_in(&path, copy);
        } else if path.extension().is_some_and(|kind| kind == "toml") {
            let text = std::fs::read_to_string(&path).unwrap();
            std::fs::write(&path, text.replace(ORIGIN, copy)).unwrap();
        }
    }
}
