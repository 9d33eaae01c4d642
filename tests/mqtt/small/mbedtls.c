// mbedTLS 2 has only TLS 1.2, and cannot join the parts of a handshake message.
#include <mbedtls/ctr_drbg.h>
#include <mbedtls/entropy.h>
#include <mbedtls/net_sockets.h>
#include <mbedtls/ssl.h>
#include <mbedtls/version.h>

#include "device.h"

#define CHECK(call) \
    for (int code = (call); code;) fail(#call, code)

static mbedtls_ssl_context tls;

void tls_open(int socket, const struct credentials *credentials, size_t record_bytes) {
    static mbedtls_entropy_context entropy;
    static mbedtls_ctr_drbg_context random;
    mbedtls_entropy_init(&entropy);
    mbedtls_ctr_drbg_init(&random);
    CHECK(mbedtls_ctr_drbg_seed(&random, mbedtls_entropy_func, &entropy, NULL, 0));

    static mbedtls_x509_crt root, certificate;
    static mbedtls_pk_context key;
    CHECK(mbedtls_x509_crt_parse_der(&root, credentials->root.data, credentials->root.length));
    CHECK(mbedtls_x509_crt_parse_der(&certificate, credentials->certificate.data, credentials->certificate.length));
#if MBEDTLS_VERSION_MAJOR < 3
    CHECK(mbedtls_pk_parse_key(&key, credentials->key.data, credentials->key.length, NULL, 0));
#else
    CHECK(mbedtls_pk_parse_key(&key, credentials->key.data, credentials->key.length, NULL, 0, mbedtls_ctr_drbg_random, &random));
#endif

    static mbedtls_ssl_config config;
    CHECK(mbedtls_ssl_config_defaults(&config, MBEDTLS_SSL_IS_CLIENT, MBEDTLS_SSL_TRANSPORT_STREAM, MBEDTLS_SSL_PRESET_DEFAULT));
    mbedtls_ssl_conf_rng(&config, mbedtls_ctr_drbg_random, &random);
    mbedtls_ssl_conf_ca_chain(&config, &root, NULL);
    CHECK(mbedtls_ssl_conf_own_cert(&config, &certificate, &key));
    CHECK(mbedtls_ssl_conf_max_frag_len(&config, fragment_code(record_bytes)));

    static mbedtls_net_context connection;
    connection.fd = socket;
    CHECK(mbedtls_ssl_setup(&tls, &config));
    CHECK(mbedtls_ssl_set_hostname(&tls, "localhost"));
    mbedtls_ssl_set_bio(&tls, &connection, mbedtls_net_send, mbedtls_net_recv, NULL);
    CHECK(mbedtls_ssl_handshake(&tls));
}

void tls_write(const unsigned char *data, size_t length) {
    int written = mbedtls_ssl_write(&tls, data, length);
    if (written != (int)length) fail("write", written);
}

size_t tls_read(unsigned char *data, size_t room) {
    int length = mbedtls_ssl_read(&tls, data, room);
    if (length <= 0) fail("read", length);
    return (size_t)length;
}
