// wolfSSL, as in wolfMQTT and the SDKs of several chip makers.
#include "device.h"

#include <wolfssl/options.h>

#include <wolfssl/ssl.h>

int with_wolfssl(login *l) {
  wolfSSL_Init();
  WOLFSSL_CTX *config = wolfSSL_CTX_new(wolfSSLv23_client_method());
  int result = wolfSSL_CTX_load_verify_buffer(config, l->trusted.data, (long)l->trusted.length, WOLFSSL_FILETYPE_ASN1);
  if (result != WOLFSSL_SUCCESS) {
    return result == 0 ? WOLFSSL_FATAL_ERROR : result;
  }
  wolfSSL_CTX_set_verify(config, WOLFSSL_VERIFY_PEER, nullptr);
  WOLFSSL *tls = wolfSSL_new(config);
  wolfSSL_set_fd(tls, gateway_socket);
  wolfSSL_check_domain_name(tls, l->host);
  result = wolfSSL_write(tls, l->request.data, (int)l->request.length); // it does the handshake first
  if (result > 0) {
    result = wolfSSL_read(tls, l->response, sizeof l->response);
  }
  return result > 0 ? 0 : wolfSSL_get_error(tls, result);
}
