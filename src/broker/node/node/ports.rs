//! Opens and serves the ports of a node. All ports are opened before any is served, so a broker that cannot open one
//! port accepts no connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use glocal_config::Config;
use glocal_core::listener::{Listener, Transport};
use glocal_net::handshakes::Handshakes;
use glocal_net::quic_driver::Runtime;
use glocal_net::sockets;
use glocal_os::live::Live;
use tokio::net::TcpListener;

use crate::accept::{enroll_proxy, single_port};
use crate::context::Context;
use crate::session::listener::carrier::Carrier;
use crate::session::listener::{http, mqtt, nats, serve_quic, serve_tcp};
use crate::start::{Listening, StartError};
use crate::trust::{ServerCertificates, Trust, tls};
use crate::{bridge, ops};

/// Open ports. Connections wait in their queues until [`OpenPorts::serve`].
pub(super) struct OpenPorts {
    tcp: BTreeMap<Listener, TcpListener>,
    ops: Option<TcpListener>,
    quic: quinn::Endpoint,
    bridges: quinn::Endpoint,
    bridge_server: quinn::ServerConfig,
}

impl OpenPorts {
    pub(super) fn open(
        config: &Config,
        trust: &Live<Trust>,
        certificates: &Arc<ServerCertificates>,
        bridge_threads: &tokio::runtime::Handle,
    ) -> Result<Self, StartError> {
        let listen = |key, address| sockets::listen(address).map_err(cannot_listen(key, address));
        let mut tcp = BTreeMap::new();
        for (listener, _) in config.ports.of_broker().filter(|(listener, _)| listener.transport() == Transport::Tcp) {
            tcp.insert(listener, listen(listener.key(), config.address(listener))?);
        }
        let ops = config.ops_listen.map(|address| listen("ops_listen", address)).transpose()?;

        let endpoint = |listener: Listener, server, settings, name, runtime| {
            let address = config.address(listener);
            let settings = tls::with_stateless_resets(settings, trust.now().identity(), name);
            sockets::endpoint(address, Some(server), settings, runtime).map_err(cannot_listen(listener.key(), address))
        };
        let server = tls::native_quic_server_config(trust)?;
        let quic = endpoint(Listener::Quic, server, quinn::EndpointConfig::default(), "clients", Runtime::Clients)?;
        let bridge_server = tls::bridge_server_config(trust, Arc::clone(certificates))?;
        let server = bridge_server.clone();
        // The endpoint belongs to the runtime in which it is created.
        let _guard = bridge_threads.enter();
        let bridges = endpoint(Listener::Bridge, server, tls::bridge_endpoint_config(), "bridges", Runtime::Bridges)?;
        Ok(Self { tcp, ops, quic, bridges, bridge_server })
    }

    /// Returns the endpoint of bridges, from which the node also dials.
    pub(super) const fn bridges(&self) -> &quinn::Endpoint {
        &self.bridges
    }

    pub(super) fn ops_address(&self) -> Option<SocketAddr> {
        self.ops.as_ref()?.local_addr().ok()
    }

    /// Returns the addresses, with the ports that the system has chosen.
    pub(super) fn listening(&self, context: &Context, socket: PathBuf) -> Listening {
        let config = context.config();
        let tcp = |listener| self.tcp.get(&listener)?.local_addr().ok();
        Listening {
            node: context.shared.node.to_string(),
            pid: std::process::id(),
            native_tcp: tcp(Listener::Native).unwrap_or(config.address(Listener::Native)),
            native_quic: self.quic.local_addr().unwrap_or(config.address(Listener::Quic)),
            nats: tcp(Listener::Nats),
            nats_ws: tcp(Listener::NatsWs),
            http: tcp(Listener::Http),
            mqtt: tcp(Listener::Mqtt),
            single: tcp(Listener::Single),
            enroll_proxy: tcp(Listener::EnrollProxy),
            bridge: self.bridges.local_addr().unwrap_or(config.address(Listener::Bridge)),
            ops: self.ops_address(),
            socket,
        }
    }

    /// Starts the server of each port.
    pub(super) fn serve(mut self, context: &Context) -> Result<(), StartError> {
        let handshakes = Handshakes::new(context.clock);
        for listener in Listener::ALL {
            match (listener, self.tcp.remove(&listener)) {
                (Listener::Native, Some(socket)) => {
                    let tls = tls::native_tcp_server_config(&context.trust)?;
                    context.tasks.spawn(serve_tcp(context.clone(), socket, tls, handshakes.clone()));
                }
                (Listener::Quic, _) => {
                    context.tasks.spawn(serve_quic(context.clone(), self.quic.clone(), handshakes.clone()));
                }
                (Listener::Bridge, _) => {
                    let serve = bridge::serve(context.clone(), self.bridges.clone(), self.bridge_server.clone());
                    context.tasks.spawn_on(serve, &context.bridges.threads);
                }
                (Listener::Nats, Some(socket)) => serve_nats(context, socket, Carrier::Tcp, &handshakes)?,
                (Listener::NatsWs, Some(socket)) => serve_nats(context, socket, Carrier::WebSocket, &handshakes)?,
                (Listener::Http, Some(socket)) => http::start(context, socket, &handshakes)?,
                (Listener::Mqtt, Some(socket)) => mqtt::start(context, socket, &handshakes)?,
                (Listener::Single, Some(socket)) => {
                    context.tasks.spawn(single_port::serve(context.clone(), socket));
                }
                (Listener::EnrollProxy, Some(socket)) => {
                    context.tasks.spawn(enroll_proxy::serve(context.clone(), socket));
                }
                // The controller serves its own port.
                (Listener::Enroll, _) | (_, None) => {}
            }
        }
        let tunnels = bridge::TunnelServer::new(context)?;
        context.tasks.spawn_on(tunnels.serve(context.clone()), &context.bridges.threads);
        if let Some(socket) = self.ops {
            context.tasks.spawn(ops::http::serve(context.clone(), socket));
        }
        Ok(())
    }
}

fn serve_nats(
    context: &Context,
    socket: TcpListener,
    carrier: Carrier,
    handshakes: &Handshakes,
) -> Result<(), StartError> {
    let tls = tls::nats_server_config(&context.trust)?;
    let address = socket.local_addr().unwrap_or(context.config().address(Listener::Native));
    let listening = glocal_engine::session::nats::Listening { host: address.ip().to_string(), port: address.port() };
    context.tasks.spawn(nats::serve(context.clone(), socket, carrier, tls, listening, handshakes.clone()));
    Ok(())
}

fn cannot_listen(key: &'static str, address: SocketAddr) -> impl Fn(std::io::Error) -> StartError {
    move |source| StartError::Listen { key, address: address.to_string(), source }
}
