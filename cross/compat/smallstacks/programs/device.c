// device STACK HOST CERTIFICATE TIME sends its input over TLS, and prints the first four bytes of the response.
// CERTIFICATE is the file of what it trusts, and TIME is what its clock shows, in seconds since 1970.
#include "device.h"

#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static time_t device_time;

// This takes the place of the C library's function for the TLS libraries too.
time_t time(time_t *result) {
  if (result != nullptr) {
    *result = device_time;
  }
  return device_time;
}

static void read_all(FILE *from, bytes *to) {
  if (from == nullptr) {
    err(EXIT_FAILURE, "opening the certificate");
  }
  to->length = fread(to->data, 1, sizeof to->data, from);
  if (!feof(from) || fclose(from) != 0) {
    errx(EXIT_FAILURE, "an input is unreadable or too long");
  }
}

static const struct {
  const char *name;
  int (*log_in)(login *);
} stacks[] = {
    {"mbedtls", with_mbedtls},
    {"wolfssl", with_wolfssl},
    {"bearssl", with_bearssl},
    {"tasmota-ca", as_tasmota_with_ca},
    {"tasmota-fingerprint", as_tasmota_with_fingerprint},
};

int main(int argc, char **argv) {
  if (argc != 5) {
    errx(EXIT_FAILURE, "usage: device STACK HOST CERTIFICATE TIME");
  }
  login l = {.host = argv[2]};
  read_all(fopen(argv[3], "rb"), &l.trusted);
  read_all(stdin, &l.request);
  device_time = strtoll(argv[4], nullptr, 10);
  for (size_t i = 0; i < sizeof stacks / sizeof *stacks; i++) {
    if (strcmp(argv[1], stacks[i].name) != 0) {
      continue;
    }
    int code = stacks[i].log_in(&l);
    if (code != 0) {
      errx(EXIT_FAILURE, "the library's error %d", code);
    }
    return fwrite(l.response, sizeof l.response, 1, stdout) == 1 ? EXIT_SUCCESS : EXIT_FAILURE;
  }
  errx(EXIT_FAILURE, "there is no stack %s", argv[1]);
}
