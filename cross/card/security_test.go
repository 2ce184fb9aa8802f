package main

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/agent/access"
	"cistern/agent/config"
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
	original := w.checkCertificate(first, "pi-1", "pi-1.local", "cistern-site-vip.local")
	if c := w.checkCertificate(second, "pi-2.local", "cistern-site-vip.local"); c.IsCA || c.VerifyHostname("pi-1.local") == nil {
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

// The ACL is tested as generated, and with the example in its comments.
func TestACL(t *testing.T) {
	w := newWorkstation(t)
	w.run("gateway-1", true, flash(t, ""), kafka)
	withExample := strings.NewReplacer("# user ", "user ", "# topic ", "topic ").Replace(aclTemplate)
	for _, text := range []string{aclTemplate, withExample} {
		writeFiles(t, w.site, map[string]string{aclFile: text})
		conf, _, err := config.LoadForSDCard(w.site, "")
		await.NoError(t, err)
		acls, err := access.OpenACLs(&conf.MQTT)
		await.NoError(t, err)
		device := acls[conf.MQTT.ACLFile].Permissions(deviceUser, "c")
		admin := acls[conf.MQTT.ACLFile].Permissions(adminUser, "c")
		for claim, holds := range map[string]bool{
			"a device publishes anywhere":      device.MayPublishAll("#"),
			"a device reads its own topics":    device.MayReceive("device/config"),
			"a device reads no other topics":   !device.MayReceive("plant/temp"),
			"the example lets a device listen": device.MayReceive("plant/commands/stop") == (text == withExample),
			"the admin uses all topics":        admin.MayReceiveAll("#") && admin.MayPublishAll("#"),
		} {
			if !holds {
				t.Errorf("not true: %s, with\n%s", claim, text)
			}
		}
	}
}
