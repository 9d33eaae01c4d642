//! The commands and curl, as an agent runs them at one broker.

use std::process::Stdio;

use serde_json::Value;
use tokio::process::Command;

use super::Sites;
use crate::support::fabric::Fabric;
use crate::support::node::{Process, program};
use crate::support::soon;

/// Agent of tenantA at one broker.
#[derive(Clone, Copy)]
pub(super) struct User<'p> {
    pub(super) fabric: &'p Fabric,
    pub(super) broker: &'p Process,
}

impl Sites {
    /// Returns alice at the hub, and at the site `north`.
    pub(super) const fn users(&self) -> (User<'_>, User<'_>) {
        (User { fabric: &self.fabric, broker: &self.hub }, User { fabric: &self.fabric, broker: &self.north.broker })
    }
}

impl User<'_> {
    /// Runs a command of the operator on the store of the broker `node`. It must succeed without a warning.
    pub(super) async fn operate(self, node: &str, line: &str) -> String {
        self.ok(&format!("{line} --state-dir {}", self.fabric.node_dir(node).join("state").display())).await
    }

    /// Runs a command that must end with `code`. Returns its standard output and its standard error. Words with
    /// `GLOCAL_` at their beginning are variables.
    pub(super) async fn run(self, line: &str, code: i32) -> (String, String) {
        let (cert, key) = self.fabric.agent_files("alice");
        let (variables, words): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with("GLOCAL_"));
        let mut command = Command::new(program());
        command.args(words).env_clear().stdin(Stdio::null()).current_dir(self.fabric.path()).kill_on_drop(true);
        command.envs(variables.iter().filter_map(|variable| variable.split_once('=')));
        command.env("GLOCAL_SERVER", self.broker.at.native_tcp.to_string());
        command.env("GLOCAL_ROOT", cert.with_file_name("root.pem")).env("GLOCAL_CERT", cert).env("GLOCAL_KEY", key);
        let output = soon(line, command.output()).await.unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(output.status.code(), Some(code), "{line}: {out}{err}");
        (out, err)
    }

    /// Runs a command that must succeed without a warning.
    pub(super) async fn ok(self, line: &str) -> String {
        let (out, err) = self.run(line, 0).await;
        assert_eq!(err, "", "{line}");
        out.trim_end().to_owned()
    }

    pub(super) async fn json(self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json")).await).unwrap()
    }

    /// Runs a command that must fail with these words. Returns all that it has said.
    pub(super) async fn fails(self, line: &str, words: &str) -> String {
        let (out, err) = self.run(line, 1).await;
        assert!(out.is_empty() && err.contains(words), "{line}: {out}{err}");
        err
    }

    /// Sends `METHOD path` with a body. Returns the status, and the answer as JSON or as a string.
    pub(super) async fn http(self, request: &str, body: &str) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        let (cert, key) = self.fabric.agent_files("alice");
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}", "-X", method, "--data-binary", body]);
        curl.arg("--cacert").arg(cert.with_file_name("root.pem")).arg("--cert").arg(cert).arg("--key").arg(key);
        curl.arg(format!("https://{}/v1/{path}", self.broker.at.http.unwrap()));
        let output = String::from_utf8(soon(request, curl.output()).await.unwrap().stdout).unwrap();
        let (answer, status) = output.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), serde_json::from_str(answer).unwrap_or_else(|_| answer.into()))
    }
}
