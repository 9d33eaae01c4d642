//! Opens one connection to PostgreSQL, and runs statements on it. Each call blocks its thread.
//!
//! Each step of connecting has a separate timeout, so an unresponsive address does not use up the time of the next one.
//! A statement is never cancelled, because that would end its wait for a synchronous standby. Its connection is dropped
//! instead.

use std::cell::Cell;
use std::error::Error as _;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Runtime;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::failure::{Failure, explain_login};
use super::statement;
use super::wording::SettingNames;
use crate::limits::{HOST_ADDRESSES_MAX, LOOKUP_MS_MAX, RESPONSE_TIMEOUT_MS, STATEMENT_PAUSE_MS};

/// Timeout of each step of connecting, and the interval of TCP keepalives.
const STEP_TIMEOUT: Duration = Duration::from_millis(RESPONSE_TIMEOUT_MS);

/// Returns the addresses of a host. The look-up ends early if `is_wanted` returns false.
pub(super) fn look_up(host: &str, port: u16, is_wanted: &dyn Fn() -> bool) -> Result<Vec<SocketAddr>, Failure> {
    let waits = |age| age < Duration::from_millis(LOOKUP_MS_MAX) && is_wanted();
    match Driver::new()?.wait(tokio::net::lookup_host((host, port)), &waits) {
        Some(Ok(addresses)) => Ok(addresses.take(HOST_ADDRESSES_MAX).collect()),
        Some(Err(error)) => Err(Failure::unsent(format!("the name has no address: {error}"))),
        None => Err(Failure::unsent("no answer to the look-up of the name; check the DNS servers".to_owned())),
    }
}

/// Settings of a connection.
pub(super) struct Login {
    pub(super) config: Config,
    /// `None` if the URL uses no TLS.
    pub(super) tls: Option<MakeRustlsConnect>,
    pub(super) wording: &'static SettingNames,
}

/// Step of connecting, after the look-up of the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Tcp,
    Tls,
    Login,
    Greeting,
}

impl Step {
    /// Returns the failure for a timeout in this step.
    fn timeout_failure(self) -> Failure {
        let text = match self {
            Self::Tcp => "no answer to the TCP connection; check the address, and the firewalls on the way",
            Self::Tls => "no answer to the TLS handshake; check that PostgreSQL listens on this port",
            Self::Login => "no answer to the login; see the log of the server or its pooler",
            Self::Greeting => "no answer to the first statement; a pooler may have no free connection",
        };
        Failure::unsent(text.to_owned())
    }
}

/// Current step, with the time of its start.
struct Progress(Cell<(Step, Instant)>);

impl Progress {
    fn begin(&self, step: Step) {
        self.0.set((step, Instant::now()));
    }

    fn step(&self) -> Step {
        self.0.get().0
    }

    fn has_time(&self) -> bool {
        self.0.get().1.elapsed() < STEP_TIMEOUT
    }
}

/// TLS connector that updates the [`Progress`] when the TCP connection is established, and after the TLS handshake.
struct Watched<'p, T>(T, &'p Progress);

impl<'p, T: MakeTlsConnect<Socket>> MakeTlsConnect<Socket> for Watched<'p, T>
where
    <T::TlsConnect as TlsConnect<Socket>>::Future: 'p,
{
    type Stream = T::Stream;
    type TlsConnect = Watched<'p, T::TlsConnect>;
    type Error = T::Error;

    fn make_tls_connect(&mut self, host: &str) -> Result<Self::TlsConnect, T::Error> {
        let Self(tls, progress) = self;
        progress.begin(Step::Tls);
        Ok(Watched(tls.make_tls_connect(host)?, progress))
    }
}

impl<'p, T: TlsConnect<Socket, Future: 'p>> TlsConnect<Socket> for Watched<'p, T> {
    type Stream = T::Stream;
    type Error = T::Error;
    type Future = Pin<Box<dyn Future<Output = Result<T::Stream, T::Error>> + 'p>>;

    fn connect(self, stream: Socket) -> Self::Future {
        let Self(tls, progress) = self;
        let handshake = tls.connect(stream);
        Box::pin(async move { handshake.await.inspect(|_| progress.begin(Step::Login)) })
    }
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) client: Client,
    /// True if the server has confirmed a commit without its synchronous standby, because the wait was cancelled.
    has_skipped_standby: Arc<AtomicBool>,
    driver: Driver,
}

impl Connection {
    /// Connects to one address of a host, if the server there accepts writes. A Unix socket has no address.
    pub(super) fn open(
        login: &Login,
        host: &(String, u16),
        address: Option<SocketAddr>,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Self, Failure> {
        let driver = Driver::new()?;
        let has_skipped_standby = Arc::new(AtomicBool::new(false));
        let progress = Progress(Cell::new((Step::Tcp, Instant::now())));
        let connect = Box::pin(connect(login, host, address, &progress, Arc::clone(&has_skipped_standby)));
        let client = driver.wait(connect, &|_| progress.has_time() && is_wanted());
        let client = client.ok_or_else(|| progress.step().timeout_failure())??;
        Ok(Self { client, has_skipped_standby, driver })
    }

    /// Runs a statement. `waits` is called with the statement's age, and returns false to abandon the statement.
    pub(super) fn run<T>(
        &self,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
        waits: &dyn Fn(Duration) -> bool,
    ) -> Result<T, Failure> {
        let value =
            self.driver.wait(work, waits).ok_or_else(|| Failure::in_doubt("the database does not answer"))??;
        if self.has_skipped_standby.load(Ordering::Relaxed) {
            return Err(Failure::in_doubt("the wait for the synchronous standby was cancelled"));
        }
        Ok(value)
    }
}

/// Connects and logs in, and checks with a first statement that the server accepts writes.
async fn connect(
    login: &Login,
    (host, port): &(String, u16),
    address: Option<SocketAddr>,
    progress: &Progress,
    has_skipped_standby: Arc<AtomicBool>,
) -> Result<Client, Failure> {
    let mut config = login.config.clone();
    config.host(host).port(address.map_or(*port, |address| address.port()));
    let ip = address.map(|address| address.ip());
    if let Some(ip) = ip {
        config.hostaddr(ip);
    }
    config.keepalives_idle(STEP_TIMEOUT).keepalives_interval(STEP_TIMEOUT).tcp_user_timeout(2 * STEP_TIMEOUT);
    let connected = match (&login.tls, ip) {
        (Some(tls), Some(_)) => config
            .connect(Watched(tls.clone(), progress))
            .await
            .map(|parts| spawn_socket_task(parts, has_skipped_standby)),
        (None, Some(ip)) if !ip.is_loopback() => {
            return Err(Failure::unsent("plain text is allowed only to a loopback address".to_owned()));
        }
        _ => {
            progress.begin(Step::Login);
            config
                .ssl_mode(SslMode::Disable)
                .connect(NoTls)
                .await
                .map(|parts| spawn_socket_task(parts, has_skipped_standby))
        }
    };
    let client = connected.map_err(|error| {
        let login_code = error.code().cloned();
        Failure { login_code, ..refusal(error, login, progress.step()) }
    })?;

    progress.begin(Step::Greeting);
    let tcp_port = address.map(|address| i32::from(address.port()));
    let rows = client.query_typed(statement::GREETING, &[(&ip, Type::INET), (&tcp_port, Type::INT4)]).await?;
    if rows.first().is_some_and(|row| matches!(row.try_get::<_, &str>(0), Ok("off"))) {
        return Ok(client);
    }
    let text = "the database does not allow writes: it is a standby, or default_transaction_read_only is on";
    Err(Failure { login_code: Some(SqlState::READ_ONLY_SQL_TRANSACTION), ..Failure::unsent(text.to_owned()) })
}

/// Spawns the task that serves the socket of a new connection.
fn spawn_socket_task<T: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    (client, mut socket): (Client, tokio_postgres::Connection<Socket, T>),
    has_skipped_standby: Arc<AtomicBool>,
) -> Client {
    tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|cx| socket.poll_message(cx)).await {
            // PostgreSQL reports a cancelled wait for the standby only as a warning from this routine.
            if matches!(message, AsyncMessage::Notice(notice) if notice.routine() == Some("SyncRepWaitForLSN")) {
                has_skipped_standby.store(true, Ordering::Relaxed);
            }
        }
    });
    client
}

/// Converts an error of the handshake or the login, and adds advice for the operator.
fn refusal(error: tokio_postgres::Error, login: &Login, step: Step) -> Failure {
    if let Some(server_error) = error.as_db_error()
        && let Some(text) = explain_login(server_error, login.wording, login.tls.is_some())
    {
        return Failure::unsent(text);
    }
    let SettingNames { password_file, certificate, key_file, tls12, .. } = login.wording;
    let io_error = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    let tls_error = io_error.and_then(io::Error::get_ref).and_then(|source| source.downcast_ref::<rustls::Error>());
    let is_client_error = io_error.is_none() && error.as_db_error().is_none() && !error.is_closed();
    let advice = match tls_error {
        Some(
            rustls::Error::AlertReceived(AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure)
            | rustls::Error::PeerIncompatible(_),
        ) if step == Step::Tls => {
            tls12.map(|setting| format!("; a server without TLS 1.3 needs {setting}")).unwrap_or_default()
        }
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            format!("; the server demands a client certificate: set {certificate} and {key_file}")
        }
        // Only the server can compare the key with a certificate of X.509 version 1.
        Some(rustls::Error::AlertReceived(AlertDescription::DecryptError)) if step == Step::Login => {
            format!("; {key_file} does not match the certificate, or its CA's signature is wrong")
        }
        // In TLS 1.3, the server accepts or rejects the client certificate only after the handshake.
        Some(rustls::Error::AlertReceived(_)) if step == Step::Login => {
            format!("; the server has refused {certificate}")
        }
        _ if is_client_error && step == Step::Login && login.config.get_password().is_none() => {
            format!("; if the server asks for a password, set {password_file}")
        }
        _ => String::new(),
    };
    Failure::unsent(Failure::from(error).text + &advice)
}

/// Runtime of one connection. The calling thread serves the socket itself, so a commit needs no further thread.
#[derive(Debug)]
struct Driver(Option<Runtime>);

impl Driver {
    fn new() -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Self(Some(runtime.map_err(|error| Failure::unsent(error.to_string()))?)))
    }

    /// Runs `work`, and polls `waits` with its age meanwhile. Returns `None` as soon as `waits` returns false.
    fn wait<T>(&self, work: impl Future<Output = T>, waits: &dyn Fn(Duration) -> bool) -> Option<T> {
        let began = Instant::now();
        let watched = async {
            let mut work = pin!(work);
            loop {
                match tokio::time::timeout(Duration::from_millis(STATEMENT_PAUSE_MS), &mut work).await {
                    Ok(result) => return Some(result),
                    Err(_) if waits(began.elapsed()) => {}
                    Err(_) => return None,
                }
            }
        };
        self.0.as_ref()?.block_on(watched)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // An ordinary drop would wait for a running DNS lookup, and is not allowed within a task.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
