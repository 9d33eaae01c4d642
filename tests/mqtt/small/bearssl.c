// BearSSL has only TLS 1.2, without the extended master secret. Its buffer holds one record of the wanted size, and no more.
#include <bearssl.h>
#include <stdlib.h>
#include <unistd.h>

#include "device.h"

static br_ssl_client_context client;
static br_sslio_context io;
static int connection;
static unsigned char root_name[512];
static size_t root_name_bytes;

static int receive(void *context, unsigned char *data, size_t room) {
    ssize_t length = read(*(int *)context, data, room);
    return length > 0 ? (int)length : -1;
}

static int transmit(void *context, const unsigned char *data, size_t length) { return (int)write(*(int *)context, data, length); }

static void add_to_root_name(void *context, const void *data, size_t length) {
    (void)context;
    for (size_t at = 0; at < length && root_name_bytes < sizeof root_name; at++) {
        root_name[root_name_bytes++] = ((const unsigned char *)data)[at];
    }
}

void tls_open(int socket, const struct credentials *credentials, size_t record_bytes) {
    static br_x509_decoder_context root;
    br_x509_decoder_init(&root, add_to_root_name, NULL);
    br_x509_decoder_push(&root, credentials->root.data, credentials->root.length);
    const br_x509_pkey *root_key = br_x509_decoder_get_pkey(&root);
    if (!root_key) fail("root", br_x509_decoder_last_error(&root));
    static br_x509_trust_anchor anchor;
    anchor = (br_x509_trust_anchor){{root_name, root_name_bytes}, BR_X509_TA_CA, *root_key};
    static br_x509_minimal_context verifier;
    br_ssl_client_init_full(&client, &verifier, &anchor, 1);

    static br_skey_decoder_context key;
    br_skey_decoder_init(&key);
    br_skey_decoder_push(&key, credentials->key.data, credentials->key.length);
    if (!br_skey_decoder_get_ec(&key)) fail("key", br_skey_decoder_last_error(&key));
    static br_x509_certificate certificate;
    certificate = (br_x509_certificate){credentials->certificate.data, credentials->certificate.length};
    br_ssl_client_set_single_ec(&client, &certificate, 1, br_skey_decoder_get_ec(&key), BR_KEYTYPE_SIGN, BR_KEYTYPE_EC,
                                br_ec_get_default(), br_ecdsa_sign_asn1_get_default());

    // The library derives the size in its hello from that of the buffer.
    size_t buffer_bytes = BR_SSL_BUFSIZE_MONO - 16384 + record_bytes;
    br_ssl_engine_set_buffer(&client.eng, malloc(buffer_bytes), buffer_bytes, 0);
    if (!br_ssl_client_reset(&client, "localhost", 0)) fail("reset", br_ssl_engine_last_error(&client.eng));
    connection = socket;
    br_sslio_init(&io, &client.eng, receive, &connection, transmit, &connection);
}

void tls_write(const unsigned char *data, size_t length) {
    if (br_sslio_write_all(&io, data, length) || br_sslio_flush(&io)) fail("write", br_ssl_engine_last_error(&client.eng));
}

size_t tls_read(unsigned char *data, size_t room) {
    int length = br_sslio_read(&io, data, room);
    if (length <= 0) fail("read", br_ssl_engine_last_error(&client.eng));
    return (size_t)length;
}
