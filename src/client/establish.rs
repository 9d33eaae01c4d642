//! Opens a session with a broker: dials its addresses, sends the `Hello` frame, and waits for the broker's `Welcome`.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use glocal_core::backoff::Backoff;
use glocal_core::limits::{CLIENT_NAME_BYTES_MAX, CONTROL_BYTES_MAX_BEFORE_HELLO};
use glocal_wire::control::{Control, FEATURE_TRANSIT, FEATURE_UNREACHED, Hello, PROTOCOL_VERSION, Welcome};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout_at};

use crate::address::Address;
use crate::error::ConnectError;
use crate::options::ConnectOptions;
use crate::race::{race, race_targets};
use crate::state::Session;
use crate::tls;
use crate::transport::{self, Dialled, Route};

/// Largest share by which jitter shortens the pause before a dial, in thousandths.
const JITTER_PERMILLE_MAX: u64 = 500;

/// A connection after the broker's `Welcome`.
pub(crate) struct Established {
    pub(crate) link: Dialled,
    pub(crate) session: Session,
    /// Bytes received after the `Welcome`.
    pub(crate) received: BytesMut,
}

/// Opens a session at one of the addresses.
pub(crate) async fn establish(options: &ConnectOptions) -> Result<Established, ConnectError> {
    if options.client_name.len() > CLIENT_NAME_BYTES_MAX {
        return Err(ConnectError::ClientName(CLIENT_NAME_BYTES_MAX));
    }
    let addresses: Vec<_> = options.addresses.iter().collect();
    race_addresses(options, &addresses, |address, route, deadline| attempt_route(options, address, route, deadline))
        .await
}

/// Tries every address once, beginning with a random one. An unresponsive address delays the next one only briefly.
pub(crate) async fn race_addresses<'a, T, F: Future<Output = Result<T, ConnectError>>>(
    options: &ConnectOptions,
    addresses: &[&'a Address],
    dial: impl Fn(&'a Address, Route, Instant) -> F + Copy,
) -> Result<T, ConnectError> {
    let count = addresses.len();
    if count == 0 {
        return Err(ConnectError::NoAddress);
    }
    // Load the TLS files first, so that an invalid file gives one error instead of one per address.
    tls::config(options)?;
    // A random start spreads the clients over the brokers.
    let start = usize::try_from(random() >> 32).unwrap_or(0) % count;
    let mut attempts = Vec::new();
    for address in addresses.iter().cycle().skip(start).take(count) {
        attempts.push(attempt_address(options.timeouts.connect, address, dial));
    }
    let raced = race(attempts).await;
    raced.map_err(|mut errors| if errors.len() == 1 { errors.remove(0) } else { ConnectError::Exhausted(errors) })
}

/// Resolves one broker's address, and races its IP addresses. The lookup and the attempts share one timeout.
async fn attempt_address<'a, T, F: Future<Output = Result<T, ConnectError>>>(
    timeout: Duration,
    address: &'a Address,
    dial: impl Fn(&'a Address, Route, Instant) -> F,
) -> Result<T, ConnectError> {
    let deadline = Instant::now() + timeout;
    let routes = transport::routes(address, deadline, timeout).await?;
    let dial = |route| dial(address, route, deadline);
    let raced = race_targets(routes, dial, |error| matches!(error, ConnectError::Unreachable { .. })).await;
    raced.unwrap_or_else(|| {
        Err(ConnectError::Unreachable { address: address.clone(), source: io::ErrorKind::AddrNotAvailable.into() })
    })
}

/// Opens a session over one route to a broker.
async fn attempt_route(
    options: &ConnectOptions,
    address: &Address,
    route: Route,
    deadline: Instant,
) -> Result<Established, ConnectError> {
    // Each attempt needs its own configuration, because the verifier records the certificate that it has seen.
    let tls = &tls::config(options)?;
    let timeout = options.timeouts.connect;
    let timed_out = |step| ConnectError::Timeout { address: address.clone(), step, timeout };
    let mut link = timeout_at(deadline, transport::dial(address, route, tls))
        .await
        .map_err(|_| timed_out("connection and TLS handshake"))??;
    let failed = |failure, link: &Dialled| transport::refusal(address, tls, &failure, link.quic.as_ref());
    let (mut welcome, received) = timeout_at(deadline, exchange_hello(options, address, &mut link, failed))
        .await
        .map_err(|_| timed_out("the broker's welcome"))??;
    // The name in the certificate takes precedence; the welcome only repeats it.
    if let Some(node) = tls.verifier.node() {
        welcome.node = node.to_string();
    }
    let session = Session::new(address.clone(), welcome);
    Ok(Established { link, session, received })
}

/// Sends the `Hello`, and reads the broker's response. `failed` converts an I/O error on the link to a
/// [`ConnectError`].
pub(crate) async fn exchange_hello(
    options: &ConnectOptions,
    address: &Address,
    link: &mut Dialled,
    failed: impl FnOnce(io::Error, &Dialled) -> ConnectError,
) -> Result<(Welcome, BytesMut), ConnectError> {
    let protocol = |reason: String| ConnectError::Protocol { address: address.clone(), reason };
    let hello = Hello {
        versions: vec![PROTOCOL_VERSION],
        features: FEATURE_UNREACHED | FEATURE_TRANSIT,
        client: options.client_name.clone(),
        default_class: options.default_class.code(),
        echo: options.echo,
    };
    let mut out = BytesMut::new();
    Control::from(hello).encode_into(&mut out).map_err(|error| protocol(error.to_string()))?;
    // Do not fail on a write error yet. A broker that refused the certificate may have closed already, and its TLS
    // alert can still be read.
    let written = async {
        link.writer.write_all(&out).await?;
        link.writer.flush().await
    }
    .await;
    let mut received = BytesMut::with_capacity(CONTROL_BYTES_MAX_BEFORE_HELLO);
    loop {
        if let Some(frame) = take_control_frame(&mut received).map_err(&protocol)? {
            return match frame {
                Control::Welcome(welcome) if welcome.version == PROTOCOL_VERSION => Ok((welcome, received)),
                Control::Welcome(welcome) => Err(protocol(format!("version {} was not offered", welcome.version))),
                Control::Error(e) => Err(refused(address, e.code, e.text)),
                Control::Goodbye(e) => Err(refused(address, e.code, e.text)),
                Control::Denied(e) => Err(refused(address, e.code, e.text)),
                other => Err(protocol(format!("{} instead of a welcome", other.name()))),
            };
        }
        let failure = match link.reader.read_buf(&mut received).await {
            // Without a TLS alert, a write error is more informative than the end of the stream.
            Ok(0) => written.err().unwrap_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof)),
            Ok(_) => continue,
            Err(error) => error,
        };
        return Err(failed(failure, link));
    }
}

fn refused(address: &Address, code: String, text: String) -> ConnectError {
    ConnectError::Refused { address: address.clone(), code, text }
}

/// Removes the first complete control frame from `received`. Skips unknown frames that may be skipped.
fn take_control_frame(received: &mut BytesMut) -> Result<Option<Control>, String> {
    loop {
        let (frame, bytes) = match next_frame(received, &FrameLimits::BEFORE_HELLO) {
            Ok(Next::Control { kind, body, frame_bytes }) => {
                let frame = Control::decode(kind, body, CONTROL_BYTES_MAX_BEFORE_HELLO);
                (frame.map_err(|error| error.to_string())?, frame_bytes)
            }
            Ok(Next::Data { .. }) => return Err("data before the welcome".to_owned()),
            Ok(Next::Need(_)) => return Ok(None),
            Err(error) => return Err(error.to_string()),
        };
        received.advance(bytes);
        if frame.is_some() {
            return Ok(frame);
        }
    }
}

/// Returns a random number to spread load. Not for secrets.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Returns the pause before the next dial. It doubles from `min` to `max` and is shortened by up to half at random.
pub(crate) fn redial_pause(failures: u32, min: Duration, max: Duration, random: u64) -> Duration {
    let full = Backoff { first: min, longest: max }.nth(failures);
    // Add jitter, so that the clients of a failed broker do not all reconnect at the same moment.
    let permille = u32::try_from(random % (JITTER_PERMILLE_MAX + 1)).unwrap_or(0);
    full - full * permille / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_are_jittered_by_half() {
        let min = Duration::from_millis(100);
        let max = Duration::from_secs(5);
        assert_eq!(redial_pause(0, min, max, 0), min);
        assert_eq!(redial_pause(3, min, max, 0), min * 8);
        for failures in [6, 31, u32::MAX] {
            assert_eq!(redial_pause(failures, min, max, 0), max);
        }
        assert_eq!(redial_pause(0, min, max, 500), min / 2);
    }

    #[test]
    fn clients_that_lost_one_broker_come_back_spread_over_half_a_pause() {
        // Case RB-74: for 10,000 clients, each twentieth of the time span gets about a twentieth of them.
        let min = Duration::from_millis(100);
        let max = Duration::from_secs(5);
        for failures in [0, 2, 6, 40] {
            let full = redial_pause(failures, min, max, 0);
            let mut histogram = [0u32; 20];
            for _ in 0..10_000 {
                let pause = redial_pause(failures, min, max, random());
                assert!(pause >= full / 2 && pause <= full, "{pause:?} of {full:?}");
                let share = (pause - full / 2).as_secs_f64() / (full / 2).as_secs_f64();
                let bucket = (0..20).rev().find(|bucket| share >= f64::from(*bucket) / 20.0).unwrap_or(0);
                histogram[usize::try_from(bucket).unwrap_or(0)] += 1;
            }
            assert!(histogram.iter().all(|count| (350..=650).contains(count)), "{histogram:?}");
        }
    }
}
