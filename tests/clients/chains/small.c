/* Loads root.pem, agent.pem and agent.key of the current folder with a small library of TLS, and connects by MQTT.
 * usage: small mbedtls|wolfssl PORT */

#include <string.h>

#include <mbedtls/ctr_drbg.h>
#include <mbedtls/entropy.h>
#include <mbedtls/net_sockets.h>
#include <mbedtls/ssl.h>
#include <wolfssl/options.h>
#include <wolfssl/ssl.h>

static const unsigned char CONNECT[] = {0x10, 12, 0, 4, 'M', 'Q', 'T', 'T', 4, 2, 0, 60, 0, 0};
static const unsigned char ACCEPTED[] = {0x20, 2, 0, 0};
static unsigned char answer[sizeof ACCEPTED];

static int ask_with_mbedtls(mbedtls_net_context *socket) {
    static mbedtls_x509_crt roots, chain;
    static mbedtls_pk_context key;
    mbedtls_entropy_context entropy;
    mbedtls_ctr_drbg_context random;
    mbedtls_ssl_config config;
    mbedtls_ssl_context tls;
    mbedtls_entropy_init(&entropy);
    mbedtls_ctr_drbg_init(&random);
    mbedtls_ssl_config_init(&config);
    mbedtls_ssl_init(&tls);
    if (mbedtls_x509_crt_parse_file(&roots, "root.pem") || mbedtls_x509_crt_parse_file(&chain, "agent.pem") ||
        mbedtls_pk_parse_keyfile(&key, "agent.key", NULL) || mbedtls_ctr_drbg_seed(&random, mbedtls_entropy_func, &entropy, NULL, 0) ||
        mbedtls_ssl_config_defaults(&config, MBEDTLS_SSL_IS_CLIENT, MBEDTLS_SSL_TRANSPORT_STREAM, MBEDTLS_SSL_PRESET_DEFAULT)) {
        return 0;
    }
    mbedtls_ssl_conf_rng(&config, mbedtls_ctr_drbg_random, &random);
    mbedtls_ssl_conf_ca_chain(&config, &roots, NULL);
    if (mbedtls_ssl_conf_own_cert(&config, &chain, &key) || mbedtls_ssl_setup(&tls, &config) || mbedtls_ssl_set_hostname(&tls, "localhost")) {
        return 0;
    }
    mbedtls_ssl_set_bio(&tls, socket, mbedtls_net_send, mbedtls_net_recv, NULL);
    return mbedtls_ssl_write(&tls, CONNECT, sizeof CONNECT) > 0 && mbedtls_ssl_read(&tls, answer, sizeof answer) > 0;
}

static int ask_with_wolfssl(int socket) {
    wolfSSL_Init();
    WOLFSSL_CTX *config = wolfSSL_CTX_new(wolfTLSv1_3_client_method());
    if (wolfSSL_CTX_load_verify_locations(config, "root.pem", NULL) != WOLFSSL_SUCCESS ||
        wolfSSL_CTX_use_certificate_chain_file(config, "agent.pem") != WOLFSSL_SUCCESS ||
        wolfSSL_CTX_use_PrivateKey_file(config, "agent.key", WOLFSSL_FILETYPE_PEM) != WOLFSSL_SUCCESS) {
        return 0;
    }
    WOLFSSL *tls = wolfSSL_new(config);
    wolfSSL_set_fd(tls, socket);
    return wolfSSL_write(tls, CONNECT, sizeof CONNECT) > 0 && wolfSSL_read(tls, answer, sizeof answer) > 0;
}

int main(int count, char **arguments) {
    mbedtls_net_context socket;
    if (count != 3 || mbedtls_net_connect(&socket, "127.0.0.1", arguments[2], MBEDTLS_NET_PROTO_TCP)) {
        return 2;
    }
    int has_answer = strcmp(arguments[1], "mbedtls") == 0 ? ask_with_mbedtls(&socket) : ask_with_wolfssl(socket.fd);
    return has_answer && memcmp(answer, ACCEPTED, sizeof answer) == 0 ? 0 : 1;
}
