//! PostgreSQL server for one test, from `run/lib/postgres.sh`, and a relay in front of it that loses or holds bytes.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use glocal_stream::store::Role;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::backend::Backend;
use crate::limits::Limits;
use crate::postgres::Postgres;
use crate::{Database, DatabaseUrl, Local};

/// Time that is enough for anything on a busy machine, in milliseconds.
pub(super) const TIMEOUT_MS: u64 = 90_000;

pub(super) struct Cluster {
    pub(super) dir: TempDir,
    pub(super) port: u16,
}

impl Cluster {
    /// Starts a server, and creates the tables and the master key.
    pub(super) fn new() -> Self {
        let mut cluster = Self { dir: tempfile::tempdir().unwrap(), port: 0 };
        cluster.port = cluster.shell("postgres_create \"$DB\" 'fsync = off' && postgres_port \"$DB\"").parse().unwrap();
        // Without optimisation, SCRAM takes seconds on a busy machine. The scripts use it.
        cluster.shell("sed -i s/scram-sha-256/password/ \"$DB/data/pg_hba.conf\"");
        cluster.sql("SELECT pg_reload_conf()");
        let database = cluster.database(cluster.port);
        let key_file = cluster.key_file();
        // The store's calls block, which a task may not.
        let setup = std::thread::spawn(move || database.init(&key_file)).join().unwrap().unwrap();
        assert!(setup.has_created_tables && setup.has_created_key);
        cluster
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."));
        command.args(["-c", &format!("source run/lib.sh && source run/lib/postgres.sh && {script}")]);
        command.env("DB", self.dir.path().join("db"));
        command
    }

    /// Runs functions of the library, and returns their output. `$DB` is the cluster.
    pub(super) fn shell(&self, script: &str) -> String {
        output(self.command(script))
    }

    /// Runs statements as the superuser.
    pub(super) fn sql(&self, statements: &str) -> String {
        let mut command = self.command("postgres_sql \"$DB\" \"$SQL\"");
        command.env("SQL", statements);
        output(command)
    }

    pub(super) fn number(&self, query: &str) -> u64 {
        self.sql(query).parse().unwrap()
    }

    pub(super) fn key_file(&self) -> PathBuf {
        self.dir.path().join("stream-key")
    }

    pub(super) fn database(&self, port: u16) -> Database {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.dir.path().join("db/ca.pem")).unwrap()).unwrap();
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let tls =
            tls.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
        Database {
            url: DatabaseUrl::parse(&format!("postgresql://glocal@127.0.0.1:{port}/glocal")).unwrap(),
            password_file: Some(self.dir.path().join("db/password")),
            tls: Arc::new(move || Ok(tls.clone())),
            wording: &crate::SettingNames::CELL,
        }
    }

    /// Returns a session of the brokers' role.
    pub(super) async fn session(&self) -> tokio_postgres::Client {
        let database = self.database(self.port);
        let mut config: tokio_postgres::Config = database.url.to_string().parse().unwrap();
        config.password(&*database.password().unwrap().unwrap());
        let (client, socket) = config.connect(MakeRustlsConnect::new((database.tls)().unwrap())).await.unwrap();
        tokio::spawn(socket);
        client
    }

    /// Returns the store of a broker, which has not started.
    pub(super) fn broker_with(&self, name: &str, port: u16, key_file: PathBuf, limits: Limits) -> Local {
        let role = watch::Sender::new(Role::Standby);
        let mut cell = Postgres::new(self.database(port), name.to_owned(), key_file.clone(), role.clone());
        cell.limits = limits;
        cell.retries_ms = TIMEOUT_MS.into();
        cell.log_age_max = Duration::MAX;
        Local::with(Backend::Postgres(Box::new(cell)), &key_file, role)
    }

    pub(super) fn broker(&self, name: &str) -> Local {
        started(self.broker_with(name, self.port, self.key_file(), Limits::DEFAULT))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = self.command("postgres_stop_pooler \"$DB\"; postgres_stop \"$DB\" immediate").output();
    }
}

fn output(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

pub(super) fn started(store: Local) -> Local {
    store.start().unwrap();
    store
}

/// Waits until a broker may answer, and returns its term.
#[track_caller]
pub(super) fn await_active(store: &Local) -> u64 {
    await_that(|| store.may_answer());
    let Role::Active { term } = *store.role().borrow() else { panic!("{:?}", store.cell_status()) };
    term
}

#[track_caller]
pub(super) fn await_that(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_millis(TIMEOUT_MS);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition was never met");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Treatment of the bytes in a [`Relay`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fault {
    #[default]
    None,
    /// The next large request reaches the server, but its connection ends before the answer. Then the fault is over.
    LoseAnswer,
    /// The next large request waits for [`Fault::None`]. Then this changes to [`Fault::Cut`].
    Hold,
    /// Other requests end their connections.
    Cut,
}

pub(super) struct Relay {
    pub(super) port: u16,
    pub(super) fault: Arc<Mutex<Fault>>,
}

/// Size from which a request counts as a commit with rows, in bytes. Handshakes and renewals are smaller.
pub(super) const LARGE_BYTES: usize = 4000;

impl Relay {
    pub(super) fn new(server_port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Self { port: listener.local_addr().unwrap().port(), fault: Arc::default() };
        let fault = Arc::clone(&relay.fault);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { continue };
                let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    // Unread bytes would make the end of this socket a reset, which could overtake the last request.
                    let _ = to.shutdown(Shutdown::Write);
                    std::io::copy(&mut from, &mut std::io::sink())
                });
                let fault = Arc::clone(&fault);
                std::thread::spawn(move || pass_requests(client, server, &fault));
            }
        });
        relay
    }

    pub(super) fn set(&self, fault: Fault) {
        *self.fault.lock() = fault;
    }
}

fn pass_requests(mut client: TcpStream, mut server: TcpStream, fault: &Mutex<Fault>) {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        let current = *fault.lock();
        match current {
            Fault::LoseAnswer if length >= LARGE_BYTES => {
                *fault.lock() = Fault::None;
                let _ = client.shutdown(Shutdown::Both);
            }
            Fault::Hold if length >= LARGE_BYTES => {
                *fault.lock() = Fault::Cut;
                let _ = client.shutdown(Shutdown::Both);
                await_that(|| *fault.lock() == Fault::None);
            }
            Fault::Cut => break,
            _ => {}
        }
        if server.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = server.shutdown(Shutdown::Write);
    let _ = client.shutdown(Shutdown::Both);
}
