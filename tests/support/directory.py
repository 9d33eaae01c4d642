"""The files of the fabric that a script has planned in MESH_DIR.

A node is named as its directory, `region-a-broker-a`. An agent is named as its certificate, `tenantA/alice@region-a`; the region
`site` may be left out.
"""

import functools
import os
import pathlib
import socket
import ssl
import tomllib

DIRECTORY = pathlib.Path(os.environ.get("MESH_DIR") or ".")
GLOCAL = os.environ.get("MESH_BIN")


@functools.cache
def settings(node):
    """Returns the configuration of a broker."""
    return tomllib.loads((DIRECTORY / "nodes" / node / "node.toml").read_text())


def process(node):
    """Returns the process id of a broker."""
    return int((DIRECTORY / "run" / f"{node}.pid").read_text())


def files_of(agent):
    """Returns the root, the certificate and the key of an agent."""
    stem = DIRECTORY / "agents" / (agent if "@" in agent else f"{agent}@site")
    return str(stem.with_name("root.pem")), f"{stem}.pem", f"{stem}.key"


def tls_with(root, certificate, key):
    tls = ssl.create_default_context(cafile=root)
    tls.load_cert_chain(certificate, key)
    return tls


def tls_of(agent):
    return tls_with(*files_of(agent))


@functools.cache
def credentials(agent, alpn=None):
    """Returns the TLS settings of an agent, which all callers share."""
    tls = tls_of(agent)
    if alpn:
        tls.set_alpn_protocols([alpn])
    return tls


def dial(port, patience_s=None, buffer_bytes=None, source=""):
    """Returns a TCP connection to a port of this machine. With `buffer_bytes`, the kernel holds little of its data."""
    plain = socket.socket()
    plain.settimeout(patience_s)
    if buffer_bytes:
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
    if source:
        plain.bind((source, 0))
    plain.connect(("127.0.0.1", port))
    return plain


def connect(agent, port, patience_s=None, buffer_bytes=None, alpn=None):
    """Returns a TLS connection to a port of this machine."""
    plain = dial(port, patience_s, buffer_bytes)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return credentials(agent, alpn).wrap_socket(plain, server_hostname="127.0.0.1")
