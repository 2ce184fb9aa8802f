package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/textfile"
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

	maxCertificateBytes = 1 << 20
)

func (s *siteDir) createPlaceholder() error {
	return certs.Request{CommonName: placeholderName}.Issue(s.path(certFile), s.path(certKeyFile))
}

// usesCA reports whether a cert_file of the config is the placeholder, and not a certificate of the operator's.
func (s *siteDir) usesCA(path string) bool {
	text, _ := textfile.Read(path, maxCertificateBytes) // the check of the config reports an error
	all := certs.ParseCertificates(text)
	return len(all) > 0 && all[0].Subject.CommonName == placeholderName
}

func (s *siteDir) createCA() error {
	key, err := newKey()
	if err != nil {
		return err
	}
	return certs.Request{CommonName: "CA of " + siteName(s.dir), IsCA: true, Key: key}.Issue(s.path(caFile), s.path(caKeyFile))
}

// newKey returns the kind of key that all firmware accepts. Tasmota knows only RSA, and on an ESP8266 at most 2048 bits.
// Tests replace it, because it is slow.
var newKey = func() (*rsa.PrivateKey, error) { return rsa.GenerateKey(rand.Reader, 2048) }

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
func (c *command) addCertificate(conf *config.Config, files map[string]string) (err error) {
	dir := c.site.certificateDir(c.name)
	files[certFile] = filepath.Join(dir, certFile)
	files[certKeyFile] = filepath.Join(dir, certKeyFile)

	// An address from DHCP can't be known, and the virtual IP is usually chosen after the cards are made.
	hosts := []string{c.address(conf), conf.VIPName()}
	if vip := conf.Site.VIP(); vip.IsValid() {
		hosts = append(hosts, vip.Addr().String())
	}
	request := certs.GatewayRequest(c.name, hosts...)
	request.Issuer = c.ca
	cert, key := c.reusablePair(files[certFile], files[certKeyFile])
	if key != nil && request.HasHostsIn(cert) {
		return nil
	}
	if key == nil { // otherwise the key stays, because Tasmota identifies a gateway by it
		if key, err = newKey(); err != nil {
			return err
		}
	}
	request.Key = key
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return request.Issue(files[certFile], files[certKeyFile])
}

// reusablePair returns the gateway's certificate and key, or nil if it needs a new key. It does after the CA was
// replaced, since that is the remedy for a stolen card.
func (c *command) reusablePair(certPath, keyPath string) (*x509.Certificate, *rsa.PrivateKey) {
	pair, err := certs.ReadPair(certPath, keyPath)
	if err != nil || pair.Leaf.CheckSignatureFrom(c.ca.Leaf) != nil {
		return nil, nil
	}
	key, _ := pair.PrivateKey.(*rsa.PrivateKey) // version 0.10.0 made ECDSA keys
	return pair.Leaf, key
}
