// wolfSSL has TLS 1.3, so it needs no setting of the broker.

// The options must precede all other headers of the library.
#include <wolfssl/options.h>

#include <wolfssl/ssl.h>

#include "device.h"

#define CHECK(call) \
    for (int code = (call); code != WOLFSSL_SUCCESS;) fail(#call, tls ? wolfSSL_get_error(tls, code) : code)

static WOLFSSL *tls;

void tls_open(int socket, const struct credentials *credentials, size_t record_bytes) {
    CHECK(wolfSSL_Init());
    WOLFSSL_CTX *context = wolfSSL_CTX_new(wolfTLSv1_3_client_method());
    struct bytes root = credentials->root, certificate = credentials->certificate, key = credentials->key;
    CHECK(wolfSSL_CTX_load_verify_buffer(context, root.data, (long)root.length, WOLFSSL_FILETYPE_ASN1));
    CHECK(wolfSSL_CTX_use_certificate_buffer(context, certificate.data, (long)certificate.length, WOLFSSL_FILETYPE_ASN1));
    CHECK(wolfSSL_CTX_use_PrivateKey_buffer(context, key.data, (long)key.length, WOLFSSL_FILETYPE_ASN1));
    CHECK(wolfSSL_CTX_UseMaxFragment(context, fragment_code(record_bytes)));

    tls = wolfSSL_new(context);
    CHECK(wolfSSL_check_domain_name(tls, "localhost"));
    CHECK(wolfSSL_set_fd(tls, socket));
    CHECK(wolfSSL_connect(tls));
}

void tls_write(const unsigned char *data, size_t length) {
    int written = wolfSSL_write(tls, data, (int)length);
    if (written != (int)length) fail("write", wolfSSL_get_error(tls, written));
}

size_t tls_read(unsigned char *data, size_t room) {
    int length = wolfSSL_read(tls, data, (int)room);
    if (length <= 0) fail("read", wolfSSL_get_error(tls, length));
    return (size_t)length;
}
