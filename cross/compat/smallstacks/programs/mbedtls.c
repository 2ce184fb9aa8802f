// mbedTLS, as in ESP-IDF, ESPHome and the Pico SDK.
#include "device.h"

#include <mbedtls/net_sockets.h>
#include <mbedtls/ssl.h>
#include <sys/random.h>

static int fill_random(void *, unsigned char *to, size_t length) { return getrandom(to, length, 0) != (ssize_t)length; }

int with_mbedtls(login *l) {
  static mbedtls_x509_crt ca;
  static mbedtls_ssl_config config;
  static mbedtls_ssl_context tls;
  static mbedtls_net_context connection = {gateway_socket};
#if defined(MBEDTLS_SSL_PROTO_TLS1_3)
  psa_crypto_init();
#endif
  mbedtls_x509_crt_init(&ca);
  mbedtls_ssl_config_init(&config);
  mbedtls_ssl_init(&tls);
  int code = mbedtls_x509_crt_parse_der(&ca, l->trusted.data, l->trusted.length);
  if (code == 0) {
    code = mbedtls_ssl_config_defaults(&config, MBEDTLS_SSL_IS_CLIENT, MBEDTLS_SSL_TRANSPORT_STREAM,
                                       MBEDTLS_SSL_PRESET_DEFAULT);
  }
  mbedtls_ssl_conf_authmode(&config, MBEDTLS_SSL_VERIFY_REQUIRED);
  mbedtls_ssl_conf_ca_chain(&config, &ca, nullptr);
  mbedtls_ssl_conf_rng(&config, fill_random, nullptr);
  if (code == 0) {
    code = mbedtls_ssl_setup(&tls, &config);
  }
  if (code == 0) {
    code = mbedtls_ssl_set_hostname(&tls, l->host);
  }
  if (code != 0) {
    return code;
  }
  mbedtls_ssl_set_bio(&tls, &connection, mbedtls_net_send, mbedtls_net_recv, nullptr);
  code = mbedtls_ssl_write(&tls, l->request.data, l->request.length); // it does the handshake first
  if (code >= 0) {
    code = mbedtls_ssl_read(&tls, l->response, sizeof l->response);
  }
  return code < 0 ? code : 0;
}
