//! Extracts the user name and password from a `CONNECT`, for a proxy that checks them on behalf of the broker.

use super::packet::PROXY_USER;
use super::reader::{Reader, put_length};
use super::{Limits, MqttError, Next, Packet, Version, decode, next_packet};

/// Bits of the `CONNECT` flags that announce a user name and a password.
const LOGIN_FLAGS: u8 = 0xc0;
const USER_FLAG: u8 = 0x80;

/// A client's `CONNECT`, split into its credentials and the packet for the broker. It does not implement `Debug`, so
/// that the password cannot be logged.
pub struct Login<'b> {
    /// Version of the client.
    pub version: Version,
    /// User name.
    pub user: Option<&'b str>,
    /// Password.
    pub password: Option<&'b [u8]>,
    /// The packet with the proxy's user name in place of the credentials, followed by any later bytes from the client.
    pub for_broker: Vec<u8>,
}

/// Reads the `CONNECT` at the front of `buffer`. Returns `None` if it is incomplete.
///
/// # Errors
/// [`MqttError`], after which the caller must close the connection.
pub fn split_login(buffer: &[u8]) -> Result<Option<Login<'_>>, MqttError> {
    // The broker checks the size of a will.
    let limits = Limits { version: None, is_v31: false, payload_bytes_max: u32::MAX };
    let Next::Packet { packet: Packet::Connect(connect), bytes } = next_packet(buffer, &limits)? else {
        return Ok(None);
    };
    // Walk through the packet again, to find the bytes before and after the flags. The credentials come last.
    let (packet, behind) = buffer.split_at(bytes);
    let mut reader = Reader(packet);
    let first = reader.u8()?;
    reader.length()?;
    let body_bytes = reader.0.len() - connect.login.0.len();
    let mut body = Reader(reader.take(body_bytes)?);

    let mut after_protocol = body;
    decode::protocol(&mut after_protocol)?;
    let protocol = body.take(body_bytes - after_protocol.0.len())?;
    let flags = body.u8()?;
    let user = if flags & USER_FLAG != 0 && !reader.0.is_empty() { Some(reader.text()?) } else { None };
    let password = if reader.0.is_empty() { None } else { Some(reader.binary()?) };

    let mut for_broker = vec![first];
    put_length(&mut for_broker, body_bytes + PROXY_USER.len());
    for part in [protocol, &[flags & !LOGIN_FLAGS | USER_FLAG], body.0, PROXY_USER, behind] {
        for_broker.extend_from_slice(part);
    }
    Ok(Some(Login { version: connect.version, user, password, for_broker }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(protocol: &[u8], flags: u8, rest: &[u8]) -> Vec<u8> {
        let body = [protocol, &[flags, 0, 60], rest].concat();
        let mut packet = vec![0x10];
        put_length(&mut packet, body.len());
        [packet, body].concat()
    }

    #[test]
    fn the_broker_gets_all_but_the_login() {
        let will = b"\0\x01i\0\x01t\0\x02hi";
        // With this password, the length of the packet needs a byte less afterwards.
        let login = [b"\0\x03bob\0\xc8".as_slice(), &[7; 200]].concat();
        let versions: [(&[u8], &[u8]); 3] = [
            (b"\0\x06MQIsdp\x03", will),
            (b"\0\x04MQTT\x04", will),
            (b"\0\x04MQTT\x05", b"\0\0\x01i\0\0\x01t\0\x02hi"),
        ];
        for (protocol, rest) in versions {
            let sent = [connect(protocol, 0xc6, &[rest, &login].concat()), b"\xc0\0".to_vec()].concat();
            let split = split_login(&sent).unwrap().unwrap();
            assert_eq!((split.user, split.password), (Some("bob"), Some([7; 200].as_slice())));
            assert_eq!(
                split.for_broker,
                [connect(protocol, 0x86, &[rest, PROXY_USER].concat()), b"\xc0\0".to_vec()].concat()
            );
            assert!((0..sent.len() - 2).all(|bytes| split_login(&sent[..bytes]).unwrap().is_none()));
        }
    }

    #[test]
    fn a_password_alone_is_no_user_name() {
        let sent = connect(b"\0\x04MQTT\x05", 0x42, b"\0\0\x01i\0\x02pw");
        let split = split_login(&sent).unwrap().unwrap();
        assert_eq!((split.user, split.password), (None, Some(b"pw".as_slice())));
    }
}
