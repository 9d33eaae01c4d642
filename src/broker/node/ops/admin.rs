//! Serves the operators' socket: a Unix socket in `state_dir`, through which commands such as `glocal status` reach the
//! broker. [`glocal_protocol`] has its requests and responses.
//!
//! Each user that can open the socket is an operator, but policy still checks every request.

pub mod consent;
mod remote;
mod streams;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::identity::Principal;
use glocal_core::deny::{Deny, Escaped};
use glocal_core::policy::{Administer, Permit};
use glocal_os::socket;
use glocal_protocol::{Log, Refusal, Request, encode};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;

use super::{inquiry, page, reports, telemetry};
use crate::context::Context;
use crate::limits::{ADMIN_REQUEST_BYTES_MAX, ADMIN_REQUESTS_MAX};

/// Timeout for receiving a request, and for responding to any request that is not about streams.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause after the system has failed to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Opens the socket. Replaces a socket file on which no process listens.
///
/// # Errors
/// The system's error. If the address is in use, another node runs on this directory.
pub fn bind(path: &Path) -> std::io::Result<UnixListener> {
    if socket::connect(path).is_ok() {
        return Err(std::io::Error::new(std::io::ErrorKind::AddrInUse, "another broker uses this state_dir"));
    }
    if path.exists() {
        std::fs::remove_file(path)?;
    }
    let listener = socket::listen(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Serves requests until the node stops.
pub async fn serve(context: Context, listener: UnixListener) {
    let requests = Arc::new(Semaphore::new(ADMIN_REQUESTS_MAX));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = context.stop.cancelled() => return,
        };
        let Ok((stream, _)) = accepted else {
            // An error such as a lack of file descriptors would otherwise cause a busy loop.
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&requests).try_acquire_owned() else { continue };
        let context = context.clone();
        context.tasks.clone().spawn(async move {
            let _permit = permit;
            // The operator may have disconnected.
            let _ = serve_request(&context, stream).await;
        });
    }
}

async fn serve_request(context: &Context, stream: UnixStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    tokio::time::timeout(REQUEST_TIMEOUT, (&mut stream).take(ADMIN_REQUEST_BYTES_MAX).read_line(&mut line)).await??;
    let request = line.parse();
    // Stream commands have no timeout, and also transfer exports and progress over the connection.
    if let Ok(Request::Stream(command)) = request {
        return streams::answer(context, command, stream).await;
    }
    let respond = async {
        let response = report(context, request).await.unwrap_or_else(|refusal| encode(&refusal));
        stream.write_all(format!("{response}\n").as_bytes()).await
    };
    tokio::time::timeout(REQUEST_TIMEOUT, respond).await?
}

/// Returns the JSON response to a request that is not about streams.
async fn report(context: &Context, request: Result<Request, Refusal>) -> Result<String, Refusal> {
    Ok(match request? {
        Request::Status(tenant) => {
            let status = reports::status(context, &permit(context, tenant.as_deref())?).await;
            encode(&status.ok_or_else(|| "the broker stops".to_owned())?)
        }
        Request::Edges(tenant) => encode(&reports::edges(context, &permit(context, tenant.as_deref())?).await),
        Request::Routes(tenant) => encode(&reports::routes(context, &permit(context, tenant.as_deref())?).await),
        Request::Log(count) => {
            permit(context, None)?;
            encode(&Log { node: context.shared.node.to_string(), lines: telemetry::last_lines(count) })
        }
        Request::Uncollected(tenant) => encode(&reports::uncollected(context, &permit(context, Some(&tenant))?).await?),
        Request::Remote(question) => {
            permit(context, None)?;
            encode(&remote::ask(context, &question).await?)
        }
        Request::Page => encode(&page::invite(context, &permit(context, None)?)?),
        Request::Reload => {
            permit(context, None)?;
            // The reload runs in a task of its own, so it is completed even if the operator disconnects.
            let held = context.clone();
            let reload = context.tasks.spawn(async move { held.reloader.reload(&held).await });
            encode(&reload.await.map_err(|error| error.to_string())?)
        }
        Request::Ask(tenant, question) => {
            inquiry::answer_operator(context, &permit(context, tenant.as_deref())?, question).await?
        }
        Request::Stream(_) => return Err(Refusal::from("a command about streams has no report".to_owned())),
    })
}

/// Authorises the operator to administer one tenant, or the whole broker. The error is a text for the operator.
fn permit<'t>(context: &Context, tenant: Option<&'t str>) -> Result<Permit<Administer<'t>>, String> {
    let operator = Arc::new(Principal::operator(context.config().tenant_id.clone()));
    let authorized = context.shared.policy().authorize(&operator, Administer { tenant });
    authorized.map_err(|reason| match (reason, tenant) {
        (Deny::UnknownTenant, Some(tenant)) => {
            format!("it serves no tenant '{}'; 'glocal status' lists its tenants", Escaped(tenant.as_bytes()))
        }
        _ => reason.text(operator.tenant().as_str()),
    })
}
