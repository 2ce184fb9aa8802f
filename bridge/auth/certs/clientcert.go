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

// minRSABits is the minimum key size at OpenSSL security level 2, which is Debian's default.
const minRSABits = 2048

// commonNames returns all common names of a certificate's subject, in order. pkix.Name keeps only the last
// one, whereas OpenSSL uses the first.
func commonNames(cert *x509.Certificate) (names []string) {
	for _, attribute := range cert.Subject.Names {
		if name, ok := attribute.Value.(string); ok && attribute.Type.Equal(oidCommonName) {
			names = append(names, name)
		}
	}
	return names
}

// checkClientCert performs the checks on a client certificate that OpenSSL does but crypto/x509 does not.
// Without them, the gateway would accept certificates that Mosquitto rejects.
func checkClientCert(cert *x509.Certificate) error {
	if cert.KeyUsage != 0 && cert.KeyUsage&(x509.KeyUsageDigitalSignature|x509.KeyUsageKeyAgreement) == 0 {
		return errors.New("its keyUsage does not allow client authentication: issue it with digitalSignature")
	}
	if key, ok := cert.PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() < minRSABits {
		return fmt.Errorf("its RSA key has %d bits: use one with %d or more", key.N.BitLen(), minRSABits)
	}
	for _, e := range cert.Extensions {
		if !e.Id.Equal(oidNetscapeCertType) {
			continue
		}
		const sslClient = 0 // bit index
		var types asn1.BitString
		if _, err := asn1.Unmarshal(e.Value, &types); err != nil || types.At(sslClient) == 0 {
			return errors.New("its nsCertType does not allow client authentication: issue it for a client")
		}
	}
	return nil
}
