// BearSSL, as in Arduino on the ESP8266, and with the limits that Tasmota adds.
#include "device.h"

#include <bearssl.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static br_ssl_client_context client;
static br_x509_minimal_context validator;
static br_x509_decoder_context decoder;
static br_x509_trust_anchor anchor = {.flags = BR_X509_TA_CA};

static void add_to_subject(void *subject, const void *part, size_t length) {
  bytes *to = subject;
  memcpy(to->data + to->length, part, length); // it is shorter than its certificate
  to->length += length;
}

// Sets up the client with all algorithms, to trust l->trusted as a CA.
static int set_up(const login *l) {
  static bytes subject;
  br_x509_decoder_init(&decoder, add_to_subject, &subject);
  br_x509_decoder_push(&decoder, l->trusted.data, l->trusted.length);
  const br_x509_pkey *key = br_x509_decoder_get_pkey(&decoder);
  if (key == nullptr) {
    return br_x509_decoder_last_error(&decoder);
  }
  anchor.dn = (br_x500_name){subject.data, subject.length};
  anchor.pkey = *key;
  br_ssl_client_init_full(&client, &validator, &anchor, 1);
  return 0;
}

// Leaves one cipher suite, one curve, and only RSA signatures in certificates.
static void limit_like_tasmota() {
  const uint16_t suite = BR_TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256;
  br_ssl_engine_set_versions(&client.eng, BR_TLS12, BR_TLS12);
  br_ssl_engine_set_suites(&client.eng, &suite, 1);
  br_ssl_engine_set_ec(&client.eng, &br_ec_p256_m15);
  br_ssl_engine_set_ecdsa(&client.eng, nullptr);
  br_x509_minimal_set_ecdsa(&validator, nullptr, nullptr);
  for (int hash = br_md5_ID; hash <= br_sha512_ID; hash++) {
    if (hash != br_sha256_ID) {
      br_ssl_engine_set_hash(&client.eng, hash, nullptr);
      br_x509_minimal_set_hash(&validator, hash, nullptr);
    }
  }
}

static int receive(void *, unsigned char *to, size_t length) {
  ssize_t n = read(gateway_socket, to, length);
  return n > 0 ? (int)n : -1;
}

static int transmit(void *, const unsigned char *from, size_t length) {
  return (int)write(gateway_socket, from, length);
}

// Logs in with buffers for records of record_bytes, at most 1024.
static int log_in(login *l, size_t record_bytes) {
  constexpr size_t input_overhead = BR_SSL_BUFSIZE_INPUT - 16384;
  constexpr size_t output_overhead = BR_SSL_BUFSIZE_OUTPUT - 16384;
  static unsigned char input[1024 + input_overhead];
  static unsigned char output[1024 + output_overhead];
  br_ssl_engine_set_buffers_bidi(&client.eng, input, record_bytes + input_overhead, output,
                                 record_bytes + output_overhead);
  br_ssl_client_reset(&client, l->host, 0);
  br_sslio_context io;
  br_sslio_init(&io, &client.eng, receive, nullptr, transmit, nullptr);
  br_sslio_write_all(&io, l->request.data, l->request.length); // the engine keeps the first error
  br_sslio_flush(&io);
  br_sslio_read_all(&io, l->response, sizeof l->response);
  return br_ssl_engine_last_error(&client.eng);
}

int with_bearssl(login *l) {
  int code = set_up(l);
  return code != 0 ? code : log_in(l, 512);
}

// This is a build of Tasmota into which the site's CA was compiled.
int as_tasmota_with_ca(login *l) {
  int code = set_up(l);
  limit_like_tasmota();
  return code != 0 ? code : log_in(l, 1024);
}

// l->trusted is the gateway's own certificate. Like a stock build, this trusts its key, and checks no name or date.
int as_tasmota_with_fingerprint(login *l) {
  int code = set_up(l);
  if (code != 0) {
    return code;
  }
  if (anchor.pkey.key_type != BR_KEYTYPE_RSA || anchor.pkey.key.rsa.nlen > 2048 / 8) {
    return BR_ERR_LIMIT_EXCEEDED;
  }
  limit_like_tasmota();
  static br_x509_knownkey_context known;
  br_x509_knownkey_init_rsa(&known, &anchor.pkey.key.rsa, BR_KEYTYPE_SIGN);
  br_ssl_engine_set_x509(&client.eng, &known.vtable);
  return log_in(l, 1024);
}
