package main

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

// checkCertificate checks that a device with the site's CA accepts the card as each of the hosts, whatever its clock says.
func (w *workstation) checkCertificate(drive string, hosts ...string) *x509.Certificate {
	w.t.Helper()
	pair := certstest.Load(w.t, filepath.Join(drive, "cistern/site/tls.pem"), filepath.Join(drive, "cistern/site/tls.key"))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(readFiles(w.t, w.site)[caFile]))
	for _, host := range hosts {
		for _, now := range []time.Time{time.Unix(1, 0), time.Now().AddDate(50, 0, 0)} {
			if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host, CurrentTime: now}); err != nil {
				w.t.Errorf("%s in %d: %v", host, now.Year(), err)
			}
		}
	}
	return pair.Leaf
}

func TestCertificates(t *testing.T) {
	w := newWorkstation(t)
	first, second := flash(t, "hostname: pi-1"), flash(t, "hostname: pi-2")
	w.run("pi-1", true, first, kafka)
	w.run("pi-2", false, second)
	original := w.checkCertificate(first, "pi-1", "pi-1.local", w.vipName())
	if c := w.checkCertificate(second, "pi-2.local", w.vipName()); c.IsCA || c.VerifyHostname("pi-1.local") == nil {
		t.Error("a stolen card can pose as another gateway")
	}

	replacement := flash(t, "")
	w.run("pi-1", false, replacement, "--name=pi-1")
	if !w.checkCertificate(replacement).Equal(original) {
		t.Error("the replacement has another certificate, which `cistern restore` would replace on all gateways")
	}
	writeFiles(t, w.site, map[string]string{"gateways/pi-1.toml": "[machine]\nhostname = \"pi-1\"\naddress = '10.0.0.5/24'\n"})
	w.run("pi-1", false, replacement)
	w.checkCertificate(replacement, "10.0.0.5", "pi-1.local")

	t.Log("a new CA")
	await.NoError(t, os.Remove(filepath.Join(w.site, caKeyFile)))
	w.reject("or delete both", second)
	await.NoError(t, os.Remove(filepath.Join(w.site, caFile)))
	expect(t, w.run("pi-2", false, second), "Created a new CA")
	w.checkCertificate(second, "pi-2.local")
}

func TestOwnCertificateIsNotReplaced(t *testing.T) {
	w := newWorkstation(t)
	drive := flash(t, "")
	w.run("gateway-1", true, drive, kafka)
	cert, key := certstest.New(t, "company").Issue("gateways")
	await.NoError(t, os.Rename(cert, filepath.Join(w.site, certFile)))
	await.NoError(t, os.Rename(key, filepath.Join(w.site, certKeyFile)))
	expect(t, w.run("gateway-1", true, drive), "--cafile CA_FILE")
	if readFiles(t, drive)["cistern/site/tls.pem"] != readFiles(t, w.site)[certFile] {
		t.Error("the card does not have the operator's certificate")
	}
}
