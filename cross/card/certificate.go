package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/gossip/base/atomicfile"
)

// The files for TLS. The CA's key never goes onto a card.
const (
	caFile    = "ca.pem"
	caKeyFile = "ca.key"
	// All gateways have these two names, so that they can share a config. In the site's directory the files are
	// placeholders, with which commands such as `cistern verify` accept that config.
	certFile    = "tls.pem"
	certKeyFile = "tls.key"

	placeholderName = "placeholder: each card gets its own certificate"
)

func (s *siteDir) createPlaceholder() error {
	return certs.Request{CommonName: placeholderName}.Issue(s.path(certFile), s.path(certKeyFile))
}

// usesCA reports whether a cert_file of the config is the placeholder, and not a certificate of the operator's.
func (s *siteDir) usesCA(path string) bool {
	pair, err := tls.LoadX509KeyPair(path, s.path(certKeyFile))
	return err == nil && pair.Leaf.Subject.CommonName == placeholderName
}

func (s *siteDir) createCA() error {
	return certs.Request{CommonName: "CA of " + siteName(s.dir), IsCA: true}.Issue(s.path(caFile), s.path(caKeyFile))
}

// openCA returns the site's CA. Deleting both of its files is the way to replace it.
func (c *command) openCA() (*tls.Certificate, error) {
	cert, key := c.site.path(caFile), c.site.path(caKeyFile)
	if isMissing(cert) && isMissing(key) {
		if err := c.site.createCA(); err != nil {
			return nil, err
		}
		c.printf("Created a new CA. Prepare the site's other cards again, and give every device the new %s.\n", cert)
	}
	ca, err := certs.ReadPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("the site's CA: %w. Restore %s and %s from your copy, or delete both to create a CA that no device knows yet", err, cert, caKeyFile)
	}
	return &ca, nil
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// addCertificate replaces the placeholder in the card's files with the gateway's own certificate. A gateway keeps that
// as long as it fits, so browsers go on accepting it, and `cistern restore` finds nothing to change.
func (c *command) addCertificate(conf *config.Config, files map[string]string) error {
	dir := c.site.certificateDir(c.name)
	files[certFile] = filepath.Join(dir, certFile)
	files[certKeyFile] = filepath.Join(dir, certKeyFile)

	// An address from DHCP can't be known, and the virtual IP is usually chosen after the cards are made.
	hosts := []string{c.name, c.name + ".local", c.address(conf), conf.VIPName(), "localhost"}
	if vip := conf.Site.VIP(); vip.IsValid() {
		hosts = append(hosts, vip.Addr().String())
	}
	request := certs.Request{CommonName: c.name, Hosts: slices.Compact(hosts), Issuer: c.ca}
	if pair, err := tls.LoadX509KeyPair(files[certFile], files[certKeyFile]); err == nil && fulfills(pair.Leaf, request) {
		return nil
	}
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return request.Issue(files[certFile], files[certKeyFile])
}

func fulfills(cert *x509.Certificate, r certs.Request) bool {
	isLacking := func(host string) bool { return cert.VerifyHostname(host) != nil }
	return cert.CheckSignatureFrom(r.Issuer.Leaf) == nil && !slices.ContainsFunc(r.Hosts, isLacking)
}
