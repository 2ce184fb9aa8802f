package main

import (
	"crypto/rsa"
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"cistern/bridge/auth/certs"
	"cistern/gossip/base/await"
)

// The tests take turns with a few keys, which is more than any one test compares.
func init() {
	keys := make([]func() (*rsa.PrivateKey, error), 8)
	for i := range keys {
		keys[i] = sync.OnceValues(newKey)
	}
	var used atomic.Uint32
	newKey = func() (*rsa.PrivateKey, error) { return keys[used.Add(1)%uint32(len(keys))]() }
}

func rsaKeyOf(t *testing.T, cert *x509.Certificate) *rsa.PublicKey {
	t.Helper()
	key, isRSA := cert.PublicKey.(*rsa.PublicKey)
	if !isRSA || key.N.BitLen() != 2048 {
		t.Fatalf("%s has a key of type %T, want RSA with 2048 bits", cert.Subject, cert.PublicKey)
	}
	return key
}

// cross/compat/smallstacks tries the same with the devices' libraries.
func TestEarlierSiteGetsCertificateForSmallDevices(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "hostname: pi-1")
	w.run("pi-1", true, drive, kafka)
	s := &siteDir{dir: w.site}
	hosts := w.checkCertificate(drive).DNSNames
	await.NoError(t, certs.Request{CommonName: "CA", IsCA: true}.Issue(s.path(caFile), s.path(caKeyFile)))
	ca, err := certs.ReadPair(s.path(caFile), s.path(caKeyFile))
	await.NoError(t, err)
	earlier := certs.Request{CommonName: "pi-1", Hosts: hosts, Issuer: &ca}
	await.NoError(t, earlier.Issue(filepath.Join(s.certificateDir("pi-1"), certFile), filepath.Join(s.certificateDir("pi-1"), certKeyFile)))
	before := readFiles(t, w.site)[caFile]

	w.run("pi-1", true, drive)
	rsaKeyOf(t, w.checkCertificate(drive, "pi-1.local"))
	if readFiles(t, w.site)[caFile] != before {
		t.Error("the site has another CA")
	}
}

// Tasmota stores only two fingerprints, so an operator may give three cards one key.
func TestCopiedKeyIsKept(t *testing.T) {
	w := newWorkstation(t)
	first, second := flash(t, "hostname: pi-1"), flash(t, "hostname: pi-2")
	w.run("pi-1", true, first, kafka)
	s := &siteDir{dir: w.site}
	writeFiles(t, s.certificateDir("pi-2"), readFiles(t, s.certificateDir("pi-1")))
	w.run("pi-2", false, second)
	if !rsaKeyOf(t, w.checkCertificate(second, "pi-2.local")).Equal(rsaKeyOf(t, w.checkCertificate(first))) {
		t.Error("the cards have different keys")
	}
}

// Tasmota stores a fingerprint of the key.
func TestKeyChangesOnlyWithTheCA(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "hostname: pi-1")
	w.run("pi-1", true, drive, kafka)
	first := rsaKeyOf(t, w.checkCertificate(drive))

	overlay := "site.virtual_ip = '10.0.0.10/24'\n[machine]\nhostname = \"pi-1\"\naddress = '10.0.0.5/24'\n"
	writeFiles(t, w.site, map[string]string{"gateways/pi-1.toml": overlay})
	w.run("pi-1", true, drive)
	cert := w.checkCertificate(drive, "10.0.0.5", "10.0.0.10")
	if !slices.Contains(cert.DNSNames, "10.0.0.5") || !slices.Contains(cert.DNSNames, "10.0.0.10") {
		t.Errorf("got the DNS names %q, want the addresses too", cert.DNSNames)
	}
	if !rsaKeyOf(t, cert).Equal(first) {
		t.Error("new addresses have changed the key")
	}

	await.NoError(t, os.Remove(filepath.Join(w.site, caFile)))
	await.NoError(t, os.Remove(filepath.Join(w.site, caKeyFile)))
	w.run("pi-1", true, drive)
	if rsaKeyOf(t, w.checkCertificate(drive)).Equal(first) {
		t.Error("a new CA has signed the key that a thief may have")
	}
}
