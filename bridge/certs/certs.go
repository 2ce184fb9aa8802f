// Package certs makes TLS configurations from certificate files, and uses renewed
// files without a restart. Client is for connections that the gateway opens, Server
// for those that it accepts.
package certs

import (
	"crypto/tls"
	"fmt"
)

// Client is the TLS configuration for connections that the gateway opens. The tags are the
// keys in the configuration file.
type Client struct {
	Enabled    bool   `toml:"enabled"`
	CAFile     string `toml:"ca_file"`     // PEM; "" for the system's roots
	CertFile   string `toml:"cert_file"`   // PEM, client certificate; "" for none
	KeyFile    string `toml:"key_file"`    // PEM, key of CertFile
	ServerName string `toml:"server_name"` // expected in the server's certificate; "" for the host name of the address
}

// Load reads the files and returns the configuration, or nil if TLS is not enabled. The client
// certificate is read again for each connection.
func (f Client) Load() (*tls.Config, error) {
	if !f.Enabled {
		return nil, nil
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: f.ServerName}
	if f.CAFile != "" {
		authorities, err := readCAs(f.CAFile)
		if err != nil {
			return nil, err
		}
		c.RootCAs = poolOf(authorities)
	}
	if f.CertFile == "" {
		return c, nil
	}
	cert, err := tls.LoadX509KeyPair(f.CertFile, f.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("cert_file and key_file: %w", err)
	}
	c.Certificates = []tls.Certificate{cert} // only for callers; connections use GetClientCertificate
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		if now, err := tls.LoadX509KeyPair(f.CertFile, f.KeyFile); err == nil {
			return &now, nil
		}
		return &cert, nil // one of the two files is being replaced
	}
	return c, nil
}
