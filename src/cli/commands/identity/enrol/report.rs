//! Prints the output of `glocal enrol`: a line for each device, a progress bar, and the totals.

use std::collections::BTreeMap;
use std::process::ExitCode;

use glocal_devices::{DeviceError, Folder, Outcome};
use glocal_enroll::Chain;
use glocal_fabric::apply::now;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use crate::shared::connection::retry;
use crate::shared::terminal::failure::WithHint as _;
use crate::shared::terminal::output::{Out, complain, counted, note, stderr_is_terminal};

const FAILED: &str = "failed";

pub(super) struct Report {
    out: Out,
    bar: ProgressBar,
    is_json: bool,
    devices: usize,
    /// Number of devices by result.
    counts: BTreeMap<&'static str, usize>,
}

impl Report {
    pub(super) fn new(devices: usize, is_json: bool) -> Self {
        let bar = if stderr_is_terminal() { ProgressBar::new(devices as u64) } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template("{bar:30.cyan} {human_pos} of {human_len} devices, {eta} left")
        {
            bar.set_style(style);
        }
        Self { out: Out::new(), bar, is_json, devices, counts: BTreeMap::new() }
    }

    /// Shows what a run would do.
    pub(super) fn preview(mut self, folders: &[&Folder], force: bool) -> anyhow::Result<ExitCode> {
        for folder in folders {
            let result = match folder.chain() {
                None => "new",
                Some(chain) if force || chain.is_due(now()) => "due",
                Some(_) => "not due",
            };
            self.show(folder, result, folder.chain(), None)?;
        }
        self.finish(Ok(()))
    }

    pub(super) fn has_failures(&self) -> bool {
        self.counts.contains_key(FAILED)
    }

    /// Prints the totals. `result` holds the error that has stopped the run early, if there was one.
    pub(super) fn finish(self, result: anyhow::Result<()>) -> anyhow::Result<ExitCode> {
        self.bar.finish_and_clear();
        if !self.counts.is_empty() {
            let sums = Vec::from_iter(self.counts.iter().map(|(result, count)| format!("{count} {result}")));
            note(&format!("{}: {}", counted(self.devices, "device"), sums.join(", ")));
            result.hint("remove the cause, and run the same command again; it continues with the other devices")?;
        } else {
            result?;
        }
        Ok(if self.has_failures() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    fn show(
        &mut self,
        folder: &Folder,
        result: &'static str,
        chain: Option<&Chain>,
        error: Option<String>,
    ) -> anyhow::Result<()> {
        *self.counts.entry(result).or_default() += 1;
        let Self { out, bar, is_json, .. } = self;
        let name = folder.agent();
        let [expires, due] = [Chain::ends, Chain::due].map(|time| chain.map(|chain| time(chain).to_string()));
        bar.inc(1);
        bar.suspend(|| {
            if *is_json {
                let folder = folder.path().to_string_lossy();
                out.json(&json!({"name": name, "result": result, "folder": folder, "expires": expires, "due": due, "error": error}))?;
            } else if let Some(error) = error {
                complain("error", &format!("{name}: {error}"));
            } else {
                let validity = expires.map(|expires| format!("; valid until {expires}")).unwrap_or_default();
                out.line(&format!("{name}: {result}{validity}"))?;
            }
            out.flush()
        })
    }
}

impl glocal_devices::Report for Report {
    type Error = anyhow::Error;

    fn add(&mut self, folder: &Folder, result: Result<Outcome, DeviceError>) -> anyhow::Result<()> {
        match result {
            Ok(Outcome::Enrolled(chain)) => self.show(folder, "enrolled", Some(&chain), None),
            Ok(Outcome::Renewed(chain)) => self.show(folder, "renewed", Some(&chain), None),
            Ok(Outcome::NotDue(chain)) => self.show(folder, "not due", Some(&chain), None),
            Err(error) => self.show(folder, FAILED, folder.chain(), Some(format!("{:#}", anyhow::Error::new(error)))),
        }
    }

    fn waits(reason: &str) {
        retry::print_reason(reason);
    }

    fn stops(error: DeviceError) -> anyhow::Error {
        match error {
            DeviceError::Enroll(error) => retry::advised(error),
            error => error.into(),
        }
    }
}
