package admin

import (
	"crypto/tls"
	"fmt"
	"path/filepath"

	"cistern/agent/admin/basicauth"
	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/gossip/transport/sitekey"
)

// The web UI's self-signed certificate and its key, in the data directory.
const (
	selfSignedCertFile = "web-ui.pem"
	selfSignedKeyFile  = "web-ui.key"
)

// selfSignedGuard returns a guard with the gateway's self-signed certificate, which it creates if necessary.
func selfSignedGuard(g *config.Gateway, v *users.Verifier) (*basicauth.Guard, error) {
	certFile := filepath.Join(g.Data, selfSignedCertFile)
	keyFile := filepath.Join(g.Data, selfSignedKeyFile)
	if err := ensureCertificate(certFile, keyFile, g.Name); err != nil {
		return nil, fmt.Errorf("its certificate can't be stored: %w", err)
	}
	return basicauth.NewGuard(v, certFile, keyFile)
}

// ensureCertificate writes a self-signed certificate for the gateway's name, unless the files already hold a
// valid pair. Browsers remember the certificate that their user has accepted, so it must survive restarts.
func ensureCertificate(certFile, keyFile, name string) error {
	if _, err := tls.LoadX509KeyPair(certFile, keyFile); err == nil {
		return nil
	}
	request := certs.Request{CommonName: name, Hosts: []string{"localhost"}}
	if sitekey.CheckName(name) == nil { // a standalone gateway's name need not be a host name
		request.Hosts = append(request.Hosts, name, name+".local")
	}
	return request.Issue(certFile, keyFile)
}
