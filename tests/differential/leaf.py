"""A nats-server with a leaf, each with a JetStream domain: the reference for a home and a site."""

from lockstep import MAX_PAYLOAD
from support import servers

HOME, SITE = "home", "plant"
CONFIG = """
listen: "127.0.0.1:{port}"
server_name: {domain}
max_payload: {max_payload}
tls {{ cert_file: "{pki}/server.pem", key_file: "{pki}/server.key", ca_file: "{pki}/root.pem", verify: true }}
jetstream {{ domain: {domain}, store_dir: "{store}" }}
leafnodes {{ {leafnodes} }}
"""


def hub_and_leaf(binary, directory, reference):
    """Both use the certificates of the single reference server."""

    def describe(domain, leafnodes):
        port = servers.free_port()
        config = directory / f"nats-{domain}.conf"
        places = {"pki": directory / "reference" / "pki", "store": directory / f"nats-{domain}"}
        config.write_text(
            CONFIG.format(port=port, domain=domain, max_payload=MAX_PAYLOAD, leafnodes=leafnodes, **places)
        )
        command = [binary, "--config", str(config)]
        log = str(config.with_suffix(".log"))
        return servers.Server(config.stem, f"tls://127.0.0.1:{port}", reference.identity, command, log=log)

    address = f"127.0.0.1:{servers.free_port()}"
    return describe(HOME, f'listen: "{address}"'), describe(SITE, f'remotes: [{{url: "nats://{address}"}}]')
