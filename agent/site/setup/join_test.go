package setup

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/agent/install/service"
	"cistern/agent/site/invite"
	"cistern/gossip/base/await"
)

// The inviting gateway's own options and addresses are not copied, this gateway's are kept, and no file is
// written outside the directory.
func TestJoinFiles(t *testing.T) {
	dir := t.TempDir()
	await.NoError(t, os.WriteFile(filepath.Join(dir, "cistern.toml"), []byte("[gateway]\nname = 'mine'\ndata = '/mnt/usb'\n[site]\nadvertise = 'mine.example'\n"), 0o600))
	await.NoError(t, os.WriteFile(filepath.Join(dir, "gateway.toml"), []byte("status.cert_file = 'own.pem'\n"), 0o600))
	j := &Join{Gateway: &Gateway{File: filepath.Join(dir, "cistern.toml"), Service: &service.Service{Dir: "/etc/cistern"}}, LocalAddr: "10.0.0.12"}
	j.Host.Address = "10.0.0.11:7611"
	j.Offer = &invite.Offer{Config: []byte(`[gateway]
name = "host"
data = "/var/lib/cistern"
[site]
key_file = "/etc/cistern/site.key"
gossip = "10.0.0.11:7700"
advertise = "10.0.0.11"
zone = "hall-1"
[machine]
hostname = "host"
[mqtt]
acl_file = "../../root/.ssh/authorized_keys"
password_file = "/srv/gateway.toml"
[[mqtt.listener]]
address = "10.0.0.11:1883"
cert_file = "certs/a.pem"
key_file = '/srv/site.key'
`), Files: map[string][]byte{"/etc/cistern/site.key": {1}, "../../root/.ssh/authorized_keys": {2}, "/srv/gateway.toml": nil, "certs/a.pem": {3}, "/srv/site.key": {4}, "own.pem": {5}}}
	files, err := j.makeFiles()
	await.NoError(t, err)
	if got, want := strings.Join(slices.Sorted(maps.Keys(files)), " "), "2-gateway.toml 2-site.key authorized_keys certs/a.pem cistern.toml gateway.toml site.key"; got != want {
		t.Errorf("got the files %s, want %s", got, want)
	}
	const want = `[gateway]
data = "/var/lib/cistern"
[site]
key_file = "/etc/cistern/site.key"
gossip = ":7700"
[machine]
[mqtt]
acl_file = "authorized_keys"
password_file = "2-gateway.toml"
[[mqtt.listener]]
address = "10.0.0.12:1883"
cert_file = "certs/a.pem"
key_file = "2-site.key"
`
	if diff := cmp.Diff(want, string(files["cistern.toml"])); diff != "" {
		t.Errorf("cistern.toml (-want +got):\n%s", diff)
	}
	overlay, err := config.ParseValues("", files["gateway.toml"])
	await.NoError(t, err)
	wantOverlay := map[string]any{"gateway.name": "mine", "gateway.data": "/mnt/usb", "status.cert_file": "own.pem", "site.advertise": "mine.example"}
	if got := config.Flatten("", overlay); !maps.Equal(got, wantOverlay) {
		t.Errorf("got the overlay %v, want %v", got, wantOverlay)
	}
}

// The client ID of a plain MQTT uplink is per gateway, whereas a bridge's is shared by the whole site.
func TestJoinCopiesClientIDOfBridgeOnly(t *testing.T) {
	for table, want := range map[string]bool{"[uplink.mqtt]": false, "[[bridge]]\nname = 'b'\ntopics = ['a/#']": true} {
		j := &Join{Gateway: &Gateway{File: filepath.Join(t.TempDir(), "cistern.toml")}}
		j.Offer = &invite.Offer{Config: []byte(table + "\nurl = 'mqtt://cloud'\nclient_id = 'pi.cloud'\n")}
		files, err := j.makeFiles()
		await.NoError(t, err)
		if got := strings.Contains(string(files["cistern.toml"]), "pi.cloud"); got != want {
			t.Errorf("with %q the client id is copied: %t, want %t", table, got, want)
		}
	}
}

func TestInstallErrorNamesFileInDir(t *testing.T) {
	g := &Gateway{File: filepath.Join(t.TempDir(), config.MainFile)}
	g.hooks.StartError = func(_ string, errs []error) error { return errors.Join(errs...) }
	err := g.installInDir(map[string][]byte{
		config.MainFile: []byte("[uplink.kafka]\nbrokers = ['127.0.0.1:9092']\ntls.ca_file = 'ca.pem'\n"),
		"ca.pem":        []byte("no certificate"),
	})
	if err == nil || !strings.Contains(err.Error(), g.Path("ca.pem")) {
		t.Errorf("got error %v, want one that names %s", err, g.Path("ca.pem"))
	}
}
