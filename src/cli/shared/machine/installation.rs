//! Locates and starts the broker that is installed on this machine: its directory, its configuration and its user.
//!
//! With the package's service, the directory is `/var/lib/glocal`, and the configuration is in `/etc/glocal`. Otherwise
//! all files are in one directory, which can be moved.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context as _;
use glocal_backup::RESTORING;
use glocal_config::{Config, SOCKET};
use glocal_controller::Directory;
use glocal_controller::directory::FABRIC;
use glocal_core::listener::{Listener, Ports, Transport};
use glocal_core::name::NodeId;
use glocal_enroll::api::NodeSettings;
use glocal_files::{Draft, PUBLIC, PUBLIC_DIRECTORY, SECRET_DIRECTORY, make_directory};
use rustix::process::geteuid;

use super::owner::{as_owner, other_owner};
use super::state_dir::{SERVICE_DIRECTORY, default_directory};
use crate::shared::terminal::failure::{WithHint as _, new_path, usage};
use crate::shared::terminal::output::note;

pub(crate) use glocal_fabric::words::quoted_path as quoted;

pub(crate) mod detach;

const SERVICE_CONFIG: &str = "/etc/glocal/node.toml";
const UNIT_DIRECTORIES: [&str; 3] = ["/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system"];

/// The flag that names the broker's directory.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct DirArgs {
    /// State directory of this machine's broker; by default /var/lib/glocal for root, otherwise ~/.local/share/glocal.
    #[arg(long, env = "GLOCAL_DIR", value_name = "DIR", value_parser = new_path)]
    pub(crate) dir: Option<PathBuf>,
}

/// The broker of this machine. It need not exist yet.
#[derive(Clone, Debug)]
pub(crate) struct Installation {
    pub(crate) dir: PathBuf,
    is_service: bool,
}

/// Files of a broker, relative to its directory.
pub(crate) struct Paths {
    pub(crate) root: PathBuf,
    pub(crate) bundle: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl DirArgs {
    pub(crate) fn installation(&self) -> anyhow::Result<Installation> {
        let installation = self.installation_to_restore()?;
        refuse_unfinished_restore(&installation.dir)?;
        Ok(installation)
    }

    /// Like [`Self::installation`], but also accepts a directory with an unfinished restore.
    pub(crate) fn installation_to_restore(&self) -> anyhow::Result<Installation> {
        let dir = self.dir.clone().or_else(default_directory);
        let dir = dir.ok_or_else(|| usage("no directory for the broker: HOME is not set", "pass --dir"))?;
        let dir = std::path::absolute(dir)?;
        let has_unit = UNIT_DIRECTORIES.iter().any(|units| Path::new(units).join("glocal.service").exists());
        // A container can have the package, but no systemd.
        let has_systemd = Path::new("/run/systemd/system").is_dir();
        Ok(Installation {
            is_service: geteuid().is_root() && dir == Path::new(SERVICE_DIRECTORY) && has_unit && has_systemd,
            dir,
        })
    }
}

/// Refuses a directory that `glocal restore` has not completed. A broker there would acknowledge messages while its
/// streams are missing, and `init` would create a new fabric.
pub(crate) fn refuse_unfinished_restore(dir: &Path) -> anyhow::Result<()> {
    if !dir.join(RESTORING).exists() {
        return Ok(());
    }
    Err(anyhow::anyhow!("the restore into '{}' is not finished", dir.display()))
        .hint("repeat 'glocal restore' to finish it, or delete the directory")
}

/// Returns the flag that selects the controller in `dir`, or `None` if `dir` has no controller.
pub(crate) fn controller_flag(dir: &Path) -> Option<String> {
    let installation = Installation { dir: std::path::absolute(dir).ok()?, is_service: false };
    if installation.directory().exists() { Some(installation.flag()) } else { None }
}

impl Installation {
    /// Returns the files of a controller in this directory. They need not exist.
    pub(crate) fn directory(&self) -> Directory {
        Directory::new(self.dir.join(FABRIC), self.dir.clone())
    }

    /// Returns true if the broker is the service of the Debian package, and this process may manage it.
    pub(crate) const fn is_service(&self) -> bool {
        self.is_service
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.join(SOCKET)
    }

    pub(crate) fn config(&self) -> PathBuf {
        if self.is_service { SERVICE_CONFIG.into() } else { self.dir.join("node.toml") }
    }

    pub(crate) fn is_running(&self) -> bool {
        glocal_os::socket::connect(&self.socket()).is_ok()
    }

    /// Returns true if a broker runs here that [`Self::start`] would not restart.
    pub(crate) fn runs_outside_service(&self) -> bool {
        !self.is_service && self.is_running()
    }

    /// Returns the flag that further commands need, with a space before it. It is empty for the default directory.
    pub(crate) fn flag(&self) -> String {
        if default_directory().as_ref() == Some(&self.dir) {
            String::new()
        } else {
            format!(" --dir {}", quoted(&self.dir))
        }
    }

    /// Creates the directory, owned by the user that will run the broker.
    pub(crate) fn create(&self) -> anyhow::Result<()> {
        let dir = &self.dir;
        make_directory(dir, SECRET_DIRECTORY)
            .with_context(|| format!("cannot make '{}'", dir.display()))
            .hint("pass another --dir")?;
        if self.is_service && dir.metadata()?.uid() == 0 {
            run_checked(Command::new("chown").arg("glocal:").arg(dir)).hint("the service needs the user 'glocal'")?;
        }
        Ok(())
    }

    /// Runs work on the directory as its owner.
    pub(crate) fn as_owner<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        as_owner(&self.dir, work)
    }

    /// Returns the broker that the configuration names, or `None` if there is no configuration.
    pub(crate) fn configured_node(&self) -> anyhow::Result<Option<NodeId>> {
        let file = self.config();
        if !file.exists() {
            return Ok(None);
        }
        Ok(Some(Config::load(&file, &[], [])?.config.node))
    }

    /// Returns the broker's `state_dir`. The files of `glocal fabric apply` keep it apart from the configuration.
    pub(crate) fn state_dir(&self) -> anyhow::Result<PathBuf> {
        // The service overrides the `state_dir` setting.
        if self.is_service {
            return Ok(self.dir.clone());
        }
        Ok(Config::load(&self.config(), &[], [])?.config.state_dir)
    }

    /// Formats a path below the directory as a value of the configuration.
    pub(crate) fn setting(&self, path: impl AsRef<Path>) -> String {
        let path = if self.is_service { self.dir.join(path) } else { path.as_ref().to_owned() };
        toml::Value::String(path.display().to_string()).to_string()
    }

    /// Writes the initial configuration. An existing file belongs to the operator, and is never overwritten.
    pub(crate) fn write_config(
        &self,
        node: &NodeId,
        settings: &NodeSettings,
        paths: &Paths,
        more: &str,
    ) -> anyhow::Result<()> {
        let file = self.config();
        if file.exists() {
            return Ok(());
        }
        let text = self.config_text(node, settings, paths)? + more;
        let write = || {
            make_directory(file.parent().unwrap_or(&self.dir), PUBLIC_DIRECTORY)?;
            let mut draft = Draft::begin(&file, PUBLIC)?;
            // Set the mode explicitly, so that the service can read the file regardless of this process's umask.
            draft.set_mode(PUBLIC)?;
            draft.write_all(text.as_bytes())?;
            draft.create()
        };
        let write = || write().with_context(|| format!("cannot write '{}'", file.display()));
        if self.is_service { write() } else { self.as_owner(write) }
    }

    fn config_text(&self, node: &NodeId, settings: &NodeSettings, paths: &Paths) -> anyhow::Result<String> {
        let quote = |text: &str| toml::Value::String(text.to_owned()).to_string();
        let mut text = format!(
            "# Configuration of {node}. It is yours: Glocal never changes it. docs/reference/configuration.md lists all keys.\n\
             # Without [[edges]], the broker has the edges of the bundle.\n\n"
        );
        writeln!(text, "regionname = {}", quote(node.region().as_str()))?;
        writeln!(text, "agentname = {}", quote(node.agent().as_str()))?;
        for role in ["global", "region", "agent"] {
            writeln!(text, "is_{role} = {}", settings.role == role)?;
        }
        writeln!(text, "tenant_id = {}\n", quote(&settings.operator))?;
        writeln!(text, "listen_address = \"{}\"", settings.listen)?;
        for (listener, port) in settings.ports.of_broker() {
            writeln!(text, "{} = {port}", listener.key())?;
        }
        writeln!(text, "ops_listen = {}\n", quote(&settings.ops_listen))?;
        writeln!(text, "state_dir = {}", self.setting("."))?;
        writeln!(text, "fabric_root = {}", self.setting(&paths.root))?;
        writeln!(text, "bundle = {}", self.setting(&paths.bundle))?;
        writeln!(text, "node_certificate = {}", self.setting(&paths.certificate))?;
        writeln!(text, "node_key_file = {}", self.setting(&paths.key))?;
        Ok(text)
    }

    /// Starts the service if there is one. Otherwise starts the broker in the background if `detaches` is true, or in
    /// place of this process. If `has_new_files` is true, a running service is restarted.
    pub(crate) fn start(&self, has_new_files: bool, detaches: bool) -> anyhow::Result<ExitCode> {
        if self.is_service {
            let hint = "'journalctl -u glocal' shows the reason";
            run_checked(Command::new("systemctl").args(["enable", "--quiet", "glocal"])).hint(hint)?;
            run_checked(Command::new("systemctl").args([if has_new_files { "restart" } else { "start" }, "glocal"]))
                .hint(hint)?;
            // A broker that waits for its controller reports itself as started to systemd, so that it delays neither
            // the boot nor an upgrade. Check for that state here.
            self.refuse_waiting()?;
            note("The service 'glocal' is running. 'glocal status' shows its state.");
            return Ok(ExitCode::SUCCESS);
        }
        self.refuse_waiting()?;
        if self.is_running() {
            note("The broker is already running.");
            return Ok(ExitCode::SUCCESS);
        }
        let mut broker = Command::new(std::env::current_exe()?);
        crate::shared::terminal::secret_arguments::withhold(&mut broker);
        broker.arg("run").arg("-c").arg(self.config());
        if let Some((user, group)) = other_owner(&self.dir) {
            broker.uid(user).gid(group);
        }
        if detaches {
            detach::start(self, broker)?;
            return Ok(ExitCode::SUCCESS);
        }
        note("The broker now runs in this terminal, and Ctrl-C stops it. The same command starts it again.\n");
        Err(broker.exec()).context("cannot start the broker")
    }

    /// Fails with the reason if the broker is still waiting for its controller.
    fn refuse_waiting(&self) -> anyhow::Result<()> {
        let Some(reason) = super::socket::reason_to_wait(&self.socket()) else { return Ok(()) };
        let error = anyhow::anyhow!("the broker in '{}' serves no clients: {reason}", self.dir.display());
        Err(error).hint(format!(
            "set this machine's clock if it is wrong, or let it reach the controller. The broker then starts by itself; \
             'glocal stop{}' ends it",
            self.flag()
        ))
    }

    /// Stops the service, if the broker is one.
    pub(crate) fn stop_service(&self) -> anyhow::Result<()> {
        if self.is_service { run_checked(Command::new("systemctl").args(["stop", "glocal"])) } else { Ok(()) }
    }

    /// Prints the command that starts the broker.
    pub(crate) fn print_start_command(&self) {
        let command = if self.is_service {
            "systemctl start glocal".to_owned()
        } else {
            format!("glocal run -c {}", quoted(&self.config()))
        };
        note(&format!("Start the broker with: {command}"));
    }
}

/// Returns the first listener whose port is already in use, with that port. Other bind errors are left for the broker
/// to report at startup.
pub(crate) fn taken_port(address: IpAddr, ports: Ports) -> Option<(Listener, u16)> {
    ports.fixed().find(|&(listener, port)| {
        let error = match listener.transport() {
            Transport::Tcp => TcpListener::bind((address, port)).err(),
            Transport::Udp => UdpSocket::bind((address, port)).err(),
        };
        error.is_some_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
    })
}

/// Runs a program, and fails unless its exit status is success.
pub(crate) fn run_checked(command: &mut Command) -> anyhow::Result<()> {
    let program = command.get_program().display().to_string();
    let status = command.status().with_context(|| format!("cannot run {program}"))?;
    anyhow::ensure!(status.success(), "{program} has failed ({status})");
    Ok(())
}
