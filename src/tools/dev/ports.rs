//! Opens the ports without TLS. Each further tenant gets the next port of each protocol.

use std::net::{IpAddr, SocketAddr};

use glocal_core::name::TenantId;
use glocal_net::sockets;
use tokio::net::TcpListener;

use crate::error::DevError;
use crate::settings::Settings;

const NATS_FLAG: &str = "--port";
const MQTT_FLAG: &str = "--mqtt-port";

/// Open ports of one tenant. Connections wait in their queues until the proxies start.
pub(crate) struct PlainPorts {
    pub(crate) tenant: TenantId,
    pub(crate) nats: OpenPort,
    pub(crate) mqtt: OpenPort,
}

pub(crate) struct OpenPort {
    pub(crate) listener: TcpListener,
    pub(crate) port: u16,
}

/// Opens the ports of all tenants.
pub(crate) fn open(settings: &Settings, tenants: &[TenantId]) -> Result<Vec<PlainPorts>, DevError> {
    let nats = numbers(settings.nats_port, tenants.len(), NATS_FLAG)?;
    let mqtt = numbers(settings.mqtt_port, tenants.len(), MQTT_FLAG)?;
    if let Some(&port) = nats.iter().find(|port| **port != 0 && mqtt.contains(port)) {
        return Err(DevError::SharedPort(port));
    }
    let mut ports = Vec::new();
    for ((tenant, nats), mqtt) in tenants.iter().zip(nats).zip(mqtt) {
        let nats = listen(settings.listen, nats, NATS_FLAG)?;
        let mqtt = listen(settings.listen, mqtt, MQTT_FLAG)?;
        ports.push(PlainPorts { tenant: tenant.clone(), nats, mqtt });
    }
    Ok(ports)
}

/// Returns the port numbers of one protocol for `count` tenants.
fn numbers(first: u16, count: usize, flag: &'static str) -> Result<Vec<u16>, DevError> {
    if first == 0 {
        return Ok(vec![0; count]);
    }
    let numbers = Vec::from_iter((first..=u16::MAX).take(count));
    if numbers.len() < count {
        return Err(DevError::TooFewPorts { flag, first, count });
    }
    Ok(numbers)
}

fn listen(ip: IpAddr, port: u16, flag: &'static str) -> Result<OpenPort, DevError> {
    let address = SocketAddr::new(ip, port);
    let failed = |source| DevError::Listen { flag, address, source };
    let listener = sockets::listen(address).map_err(failed)?;
    let port = listener.local_addr().map_err(failed)?.port();
    Ok(OpenPort { listener, port })
}
