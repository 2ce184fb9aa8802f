package certs

import (
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
)

var (
	oidCommonName       = asn1.ObjectIdentifier{2, 5, 4, 3}
	oidNetscapeCertType = asn1.ObjectIdentifier{2, 16, 840, 1, 113730, 1, 1}
)

// minRSABits is the limit of OpenSSL's security level 2, which is Debian's default.
const minRSABits = 2048

// commonNames returns the common names of a subject in their order. pkix.Name has only the last one, and OpenSSL uses the first.
func commonNames(cert *x509.Certificate) (names []string) {
	for _, attribute := range cert.Subject.Names {
		if name, ok := attribute.Value.(string); ok && attribute.Type.Equal(oidCommonName) {
			names = append(names, name)
		}
	}
	return names
}

// checkFitness makes the checks of a client certificate that OpenSSL makes and crypto/x509 does not. Without them, a
// certificate that Mosquitto rejects would get in.
func checkFitness(cert *x509.Certificate) error {
	if cert.KeyUsage != 0 && cert.KeyUsage&(x509.KeyUsageDigitalSignature|x509.KeyUsageKeyAgreement) == 0 {
		return errors.New("its keyUsage does not allow a login: issue it with digitalSignature")
	}
	if key, ok := cert.PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() < minRSABits {
		return fmt.Errorf("its RSA key has %d bits: use one with %d or more", key.N.BitLen(), minRSABits)
	}
	for _, e := range cert.Extensions {
		if !e.Id.Equal(oidNetscapeCertType) {
			continue
		}
		const sslClient = 0 // the number of its bit
		var types asn1.BitString
		if _, err := asn1.Unmarshal(e.Value, &types); err != nil || types.At(sslClient) == 0 {
			return errors.New("its nsCertType does not allow a login: issue it for a client")
		}
	}
	return nil
}
