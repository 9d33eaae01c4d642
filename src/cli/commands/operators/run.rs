//! `glocal run`: runs a broker until a signal stops it.

use std::cell::RefCell;
use std::convert::Infallible;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::Context as _;
use glocal_config::{self, Config};
use glocal_controller::follower::Wait;
use glocal_node::Node;
use glocal_node::ops::service::{START_TIMEOUT, ServiceManager};
use glocal_node::ops::telemetry;
use glocal_node::ops::waiting::WaitingSocket;
use glocal_os::descriptors;

use self::signals::{Request, Signals};
use crate::shared::machine::installation::{self, detach};
use crate::shared::terminal::failure;
use crate::shared::terminal::input::key_value;

mod allocator;
mod signals;

/// Maximum time for writing the final error of a failed broker to standard error.
const FINAL_ERROR_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time that the runtime waits for its remaining tasks when the broker exits.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval at which a waiting broker checks if a call to its controller has failed.
const WAIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  glocal run -c ~/.local/share/glocal/node.toml       the broker of 'glocal init' or 'glocal join'
  glocal run -c fabric/nodes/hq-broker/node.toml      a broker of 'glocal fabric apply --out fabric'
  glocal run -c node.toml -D broker_port=0 -D ready_file=ready.json   on any free port
  GLOCAL_LOG=debug glocal run -c node.toml            logs more

The broker loads changed files automatically, and immediately on SIGHUP or 'glocal reload'.
Stop it with SIGTERM or Ctrl-C: it informs its clients and waits for lame_duck_ms, then passes on
accepted messages for up to drain_ms. A second signal stops it at once.";

/// Arguments of `glocal run`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Configuration file of the broker.
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,

    /// Overrides a setting of the environment and of the file.
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = key_value)]
    define: Vec<(String, String)>,
    /// Set by the commands that leave a broker in the background.
    #[arg(long, hide = true)]
    report_ready: bool,
    /// Set by the same commands: the file behind standard error, which the broker rotates.
    #[arg(long, hide = true, value_name = "FILE")]
    rotate_log: Option<PathBuf>,
}

/// Runs the command. A blocked standard error never prevents the process from exiting.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    allocator::restart_with_settings();
    let result = serve(args);
    telemetry::finish();
    let Err(error) = result else { return result };
    // Print the error on another thread, so that the wait for standard error can time out.
    let (sender, report) = mpsc::channel();
    std::thread::spawn(move || sender.send(failure::report(&error)));
    Ok(report.recv_timeout(FINAL_ERROR_TIMEOUT).unwrap_or(ExitCode::FAILURE))
}

fn serve(args: Args) -> anyhow::Result<ExitCode> {
    let mut signals = Signals::install()?;
    let Args { config, define, report_ready, rotate_log } = args;
    let loaded = Config::load(&config, &define, glocal_config::environment())?;
    installation::refuse_unfinished_restore(&loaded.config.state_dir)?;
    telemetry::start(&loaded.config, rotate_log);
    for glocal_config::Note { is_warning: warning, problem: what } in &loaded.notes {
        if *warning { tracing::warn!("{what}") } else { tracing::info!("{what}") }
    }
    switch_guards_off()?;
    descriptors::raise_limit();
    let threads = loaded.config.runtime_threads;
    let manager = std::env::var_os("NOTIFY_SOCKET").map(|address| ServiceManager::open(&address).map(Arc::new));
    let manager = manager.transpose().context("NOTIFY_SOCKET")?;
    let Some(config) = renew_expired_files(loaded.config, &define, &mut signals, manager.as_deref(), report_ready)?
    else {
        return Ok(ExitCode::SUCCESS);
    };
    let prepared = glocal_node::prepare(config)?.with_overrides(define);
    let runtime = glocal_node::session_runtime(threads)?;

    runtime.block_on(async {
        let node = Node::start_with(prepared, |context| anyhow::Ok(glocal_controller::start(context)?)).await?;
        if report_ready {
            detach::report_ready();
        }
        if let Some(manager) = manager.clone() {
            let context = node.context().clone();
            tokio::spawn(async move { manager.serve(&context, watchdog()).await });
        }
        serve_until_stopped(&node, &mut signals).await?;

        let shutdown_time =
            Duration::from_millis(node.context().config().lame_duck_ms + node.context().config().drain_ms);
        // The notification runs concurrently with the shutdown, so an unresponsive service manager causes no delay.
        let report = async {
            if let Some(manager) = manager {
                manager.report_stopping(shutdown_time).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = report => {}
            () = node.leave() => {}
            () = signals.wait_for_stop() => tracing::warn!("second signal: stopping at once"),
        }
        anyhow::Ok(())
    })?;
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    Ok(ExitCode::SUCCESS)
}

/// Reloads the broker on each SIGHUP, until a signal requests a stop. Fails if the broker has failed.
async fn serve_until_stopped(node: &Node, signals: &mut Signals) -> anyhow::Result<()> {
    loop {
        tokio::select! {
            request = signals.next() => match request {
                Request::Leave => return Ok(()),
                // Log rotation also sends SIGHUP, so a reload must not close any bridge.
                Request::Reload => {
                    let context = node.context();
                    // The reload logs all refusals itself.
                    let _ = context.reloader.reload(context).await;
                }
            },
            () = node.broken() => anyhow::bail!("the broker has failed; see its log"),
        }
    }
}

/// Renews the files that expired while the broker was stopped, and returns the current configuration. Returns `None` if
/// a signal interrupts the wait for the controller.
fn renew_expired_files(
    config: Config,
    define: &[(String, String)],
    signals: &mut Signals,
    manager: Option<&ServiceManager>,
    is_detached: bool,
) -> anyhow::Result<Option<Config>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut has_waited = false;
    let wait = RefCell::default();
    let shown = async {
        has_waited = true;
        show_wait(&config, &wait, manager).await
    };
    let has_changed = runtime.block_on(async {
        tokio::select! {
            // Poll `catch_up` first. If it completes at once, no socket is opened, and pending signals are left for the
            // running broker.
            biased;
            result = glocal_controller::catch_up(&config, &wait) => anyhow::Ok(Some(result?)),
            () = signals.wait_for_stop() => Ok(None),
            failed = shown => match failed? {},
            never = notify_of_long_wait(&wait), if is_detached => match never {},
        }
    })?;
    if has_waited && let Some(manager) = manager {
        manager.notify("STATUS=");
    }
    Ok(match has_changed {
        Some(true) => Some(Config::load(&config.file, define, glocal_config::environment())?.config),
        Some(false) => Some(config),
        None => None,
    })
}

/// Reports to commands and to the service manager that the broker is waiting for its controller. Returns only if the
/// operators' socket cannot be opened.
async fn show_wait(
    config: &Config,
    wait: &RefCell<Wait>,
    manager: Option<&ServiceManager>,
) -> anyhow::Result<Infallible> {
    let socket = WaitingSocket::open(&config.state_dir)?;
    let extend_start = async {
        let Some(manager) = manager else { return std::future::pending().await };
        let status = || format!("Waiting for the controller with no port open, because {}", wait.borrow().cause());
        manager.report_delayed_start(status, watchdog()).await
    };
    tokio::select! {
        never = socket.serve(|| wait.borrow().to_string()) => Ok(never),
        never = extend_start => Ok(never),
    }
}

/// Notifies the command that started this broker that the wait will be long, so that the command can exit. This
/// requires a failed call to the controller; a slow first call is not enough.
async fn notify_of_long_wait(wait: &RefCell<Wait>) -> Infallible {
    tokio::time::sleep(START_TIMEOUT).await;
    while !wait.borrow().has_failed() {
        tokio::time::sleep(WAIT_CHECK_INTERVAL).await;
    }
    detach::report_waiting();
    std::future::pending().await
}

/// Returns the time limit of the service manager's watchdog for this process, as in sd_watchdog_enabled(3).
fn watchdog() -> Option<Duration> {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let is_ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
    let micros = number("WATCHDOG_USEC")?;
    if is_ours && micros > 0 { Some(Duration::from_micros(micros)) } else { None }
}

/// Switches off the guards that a test names. Exists only in test builds.
#[cfg(glocal_guards)]
fn switch_guards_off() -> anyhow::Result<()> {
    let names = std::env::var("GLOCAL_GUARDS_OFF").unwrap_or_default();
    let unknown = glocal_core::guard::switch_off(&names);
    anyhow::ensure!(unknown.is_empty(), "GLOCAL_GUARDS_OFF: no such guard: {}", unknown.join(", "));
    if !names.is_empty() {
        tracing::warn!("TEST BUILD: guards switched off: {names}");
    }
    Ok(())
}

#[cfg(not(glocal_guards))]
#[expect(clippy::unnecessary_wraps, reason = "the test-only build can refuse")]
fn switch_guards_off() -> anyhow::Result<()> {
    Ok(())
}
