package apachekafka

import (
	"errors"
	"os"
	"strings"
)

// Keystore returns the broker properties for a TLS certificate and its unencrypted PKCS #8 key, both in PEM files.
func Keystore(certFile, keyFile string) (map[string]string, error) {
	cert, certErr := os.ReadFile(certFile)
	key, keyErr := os.ReadFile(keyFile)
	return map[string]string{
		"ssl.keystore.type":              "PEM",
		"ssl.keystore.certificate.chain": strings.ReplaceAll(string(cert), "\n", " "),
		"ssl.keystore.key":               strings.ReplaceAll(string(key), "\n", " "),
	}, errors.Join(certErr, keyErr)
}
