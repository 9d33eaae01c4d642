"""The server's address and the TLS options. They are all that the Python programs need for Glocal."""

import os
import ssl

URL = os.environ["NATS_URL"]
TLS = ssl.create_default_context(cafile=os.environ["NATS_CA"])
TLS.load_cert_chain(os.environ["NATS_CERT"], os.environ["NATS_KEY"])
