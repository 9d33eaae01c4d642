//! The broker as a service: the unit of the Debian package, and the notifications for systemd.
//!
//! tier: complete

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use glocal_node::ops::service::ServiceManager;
use tokio::process::Command;

use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, ask};
use crate::support::{TIMEOUT, soon};

/// Returns a unit that runs the built program through a link in `directory`. The program's own path may have spaces,
/// quotes or `%`, which all have a meaning in a unit.
fn with_built_program(unit: &str, directory: &Path) -> String {
    let link = directory.join("program");
    if !link.exists() {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_glocal"), &link).unwrap();
    }
    unit.replace("/usr/bin/glocal", link.to_str().unwrap())
}

/// Returns the unit with paths of this test.
fn unit(fabric: &Fabric) -> String {
    with_built_program(include_str!("../../../../run/package/glocal.service"), fabric.path())
        .replace("/etc/glocal", fabric.node_dir(GLOBAL).to_str().unwrap())
        .replace("/var/lib/glocal", fabric.path().join("lib").to_str().unwrap())
}

fn command(unit: &str, key: &str) -> Command {
    let mut words = unit.lines().find_map(|line| line.strip_prefix(key)).unwrap().split(' ');
    let mut command = Command::new(words.next().unwrap());
    command.args(words).env_clear().stdout(Stdio::null()).kill_on_drop(true);
    command
}

fn next(socket: &UnixDatagram, patience: Duration) -> Option<String> {
    let mut bytes = [0; 64];
    socket.set_read_timeout(Some(patience)).unwrap();
    loop {
        match socket.recv(&mut bytes) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            length => return Some(String::from_utf8_lossy(&bytes[..length.ok()?]).into_owned()),
        }
    }
}

#[tokio::test]
async fn systemd_accepts_the_unit_and_rates_it_as_hardened() {
    needs!("systemd-analyze");
    let fabric = Fabric::new();
    check_unit(&fabric.path().join("glocal.service"), &unit(&fabric)).await;
}

#[tokio::test]
async fn systemd_accepts_the_unit_of_a_forward() {
    needs!("systemd-analyze");
    let directory = tempfile::tempdir().unwrap();
    let unit = include_str!("../../../../run/package/glocal-forward@.service");
    let unit = with_built_program(unit, directory.path());
    check_unit(&directory.path().join("glocal-forward@orders.service"), &unit).await;
}

#[tokio::test]
async fn systemd_accepts_the_unit_of_a_proxy() {
    needs!("systemd-analyze");
    let directory = tempfile::tempdir().unwrap();
    let unit = include_str!("../../../../run/package/glocal-proxy@.service");
    let unit = with_built_program(unit, directory.path());
    check_unit(&directory.path().join("glocal-proxy@plant.service"), &unit).await;
}

#[tokio::test]
async fn systemd_accepts_the_units_that_may_run_as_root() {
    needs!("systemd-analyze");
    let directory = tempfile::tempdir().unwrap();
    for (name, unit) in [
        ("glocal-renew@anna.service", include_str!("../../../../run/package/renew/glocal-renew@.service")),
        ("glocal-backup.service", include_str!("../../../../run/package/backup/glocal-backup.service")),
    ] {
        let unit = with_built_program(unit, directory.path());
        // They write to places that the user chooses, and act as the owners of files.
        check_exposure(&directory.path().join(name), &unit, "--threshold=25").await;
    }
}

async fn check_unit(file: &Path, unit: &str) {
    check_exposure(file, unit, "--threshold=15").await;
}

async fn check_exposure(file: &Path, unit: &str, threshold: &str) {
    std::fs::write(file, unit).unwrap();
    for arguments in [["verify", "--man=no", "--recursive-errors=no"], ["security", "--offline=yes", threshold]] {
        let output = Command::new("systemd-analyze").args(arguments).arg(file).output().await;
        let output = output.expect("systemd-analyze is needed: apt-get install systemd");
        // Unknown keys and wrong values are only warnings.
        let has_warning = String::from_utf8_lossy(&output.stderr).contains(file.file_name().unwrap().to_str().unwrap());
        assert!(output.status.success() && !has_warning, "{output:?}");
    }
}

#[tokio::test]
async fn systemd_accepts_the_timer_of_backups() {
    needs!("systemd-analyze");
    let directory = tempfile::tempdir().unwrap();
    let files = ["glocal-backup.service", "glocal-backup.timer"].map(|name| {
        let unit = std::fs::read_to_string(crate::tidy::root().join("run/package/backup").join(name)).unwrap();
        let file = directory.path().join(name);
        std::fs::write(&file, with_built_program(&unit, directory.path())).unwrap();
        file
    });
    let arguments = ["verify", "--man=no", "--recursive-errors=no"];
    let output = Command::new("systemd-analyze").args(arguments).args(files).output().await.unwrap();
    assert!(
        output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("glocal-backup"),
        "{output:?}"
    );
}

#[tokio::test]
async fn systemd_accepts_the_unit_with_bbr_and_a_lower_priority() {
    needs!("systemd-analyze");
    let file = crate::tidy::root().join("run/package/glocal.service");
    let output = Command::new("systemd-analyze").args(["security", "--offline=yes"]).arg(&file).output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("setpriority is allowed"), "{output:?}");
    let unit = std::fs::read_to_string(file).unwrap();
    for key in ["Wants=", "After="] {
        assert!(unit.lines().any(|line| line.starts_with(key) && line.contains("modprobe@tcp_bbr.service")), "{key}");
    }
}

#[tokio::test]
async fn the_commands_of_the_unit_start_reload_and_stop_a_broker() {
    let fabric = Fabric::new();
    let unit = unit(&fabric);
    let path = fabric.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let mut start = command(&unit, "ExecStart=");
    start.args(["-D", "lame_duck_ms=200000"]);
    let mut broker = start.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "1000000").spawn().unwrap();
    assert_eq!(next(&socket, TIMEOUT).unwrap(), "READY=1");
    assert!(ask(&fabric.path().join("lib/glocal.sock"), "status").is_some());
    assert!(command(&unit, "ExecReload=").status().await.unwrap().success());
    // Makes room in the socket's queue.
    while next(&socket, Duration::from_millis(1)).is_some() {}
    for _ in 0..2 {
        assert_eq!(next(&socket, TIMEOUT).unwrap(), "WATCHDOG=1");
    }
    crate::support::signal(broker.id().unwrap(), "TERM");
    let states = std::iter::from_fn(|| next(&socket, TIMEOUT)).take(100);
    let others: Vec<_> = states.filter(|state| state != "WATCHDOG=1").take(2).collect();
    assert_eq!(others, ["STOPPING=1", "EXTEND_TIMEOUT_USEC=250000000"]);
    assert!(soon("the broker to end", broker.wait()).await.unwrap().success());
}

#[test]
fn the_watchdog_gets_nothing_while_sessions_or_bridges_hang() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let fabric = Fabric::new();
    let sessions = runtime();
    let watchdog = runtime();
    let broker = sessions.block_on(Local::start_with(&fabric, GLOBAL, &[("bridge_threads", "1")]));
    for (name, threads) in [("sessions", sessions.handle()), ("bridges", &broker.0.context().bridges.threads)] {
        let name = format!("{}/{name}", fabric.path().display());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        let (hang, hangs) = std::sync::mpsc::sync_channel(0);
        threads.spawn(async move { hangs.iter().count() });
        hang.send(()).unwrap();
        let manager = ServiceManager::open(format!("@{name}").as_ref()).unwrap();
        let context = broker.0.context().clone();
        watchdog.spawn(async move { manager.serve(&context, Some(Duration::from_millis(100))).await });
        assert_eq!(next(&socket, TIMEOUT).unwrap(), "READY=1");
        assert_eq!(next(&socket, Duration::from_millis(300)), None, "{name}");
        drop(hang);
        assert_eq!(next(&socket, TIMEOUT).unwrap(), "WATCHDOG=1");
    }
}
