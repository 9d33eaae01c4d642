// The server's address and the TLS options. They are all that the JavaScript programs need for Glocal.

const { NATS_URL, NATS_CA, NATS_CERT, NATS_KEY } = process.env;

export const url = NATS_URL;
export const tls = { caFile: NATS_CA, certFile: NATS_CERT, keyFile: NATS_KEY };
