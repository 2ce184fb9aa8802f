// What the TLS libraries share in the program "device".
#pragma once

#include <stddef.h>

// The test passes the connected socket as this descriptor.
constexpr int gateway_socket = 3;

typedef struct {
  unsigned char data[4096];
  size_t length;
} bytes;

// A login sends one packet over TLS, and reads the CONNACK.
typedef struct {
  const char *host; // the name or address that the certificate must have
  bytes trusted;    // a certificate in DER
  bytes request;
  unsigned char response[4];
} login;

// Each returns 0, or the library's error code.
int with_mbedtls(login *l);
int with_wolfssl(login *l);
int with_bearssl(login *l);
int as_tasmota_with_ca(login *l);
int as_tasmota_with_fingerprint(login *l);
