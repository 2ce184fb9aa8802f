package setup

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"slices"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
)

// ownCertificates replaces each certificate in files that belongs to the inviting gateway alone. If this gateway has a
// certificate of that name, as an SD card does, it keeps it. Otherwise it gets a stand-in, because only the operator's
// workstation has the key of the site's CA. It returns the names of those that devices will reject.
func (j *Join) ownCertificates(gateway string, files map[string][]byte) (untrusted []string, err error) {
	c, _ := config.Parse(config.MainFile, files[config.MainFile]) // install reports errors
	for _, pair := range c.KeyPairs() {
		certFile, keyFile := j.localName(pair.CertFile), j.localName(pair.KeyFile)
		offered := certs.ParseCertificates(files[certFile])
		if slices.Contains(untrusted, certFile) || len(offered) == 0 || !certs.IsOfOneGateway(offered[0]) {
			continue
		}
		delete(files, certFile)
		delete(files, keyFile) // a gateway of version 0.10.0 sends it
		if _, isUsable := j.nameFor(pair.KeyFile, files); !isUsable {
			return nil, fmt.Errorf("%s has its own key in %s, where this gateway can't create one: move it next to %s there", j.Host.Name, pair.KeyFile, config.MainFile)
		}
		own := certs.ParseCertificates(j.read(certFile))
		if len(own) == 0 {
			if files[certFile], files[keyFile], err = certs.GatewayRequest(gateway, c.VIPName()).Create(); err != nil {
				return nil, err
			}
		}
		if len(own) == 0 || isRejected(own[0], offered[0]) {
			untrusted = append(untrusted, certFile)
		}
	}
	return untrusted, nil
}

// isRejected reports whether devices that accept the inviting gateway's certificate are likely to reject own.
func isRejected(own, offered *x509.Certificate) bool {
	if certs.IsStandIn(own) || certs.IsStandIn(offered) {
		return certs.IsStandIn(own)
	}
	return !bytes.Equal(own.RawIssuer, offered.RawIssuer)
}
