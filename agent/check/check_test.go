package check

import (
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

func TestCheckWarns(t *testing.T) {
	users := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(users, []byte("press-7:secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const source = "[[bridge]]\nname = 'b'\nurl = 'mqtts://h'\nclient_id = 'c'\ntopics = ['#']\n"
	for toml, want := range map[string]string{
		"":                                     "",
		"mqtt.listener = []":                   "no records come in",
		"mqtt.listener = []\n" + source:        "",
		"mqtt.password_file = '" + users + "'": "press-7",
	} {
		c, err := config.Parse("test", []byte(toml))
		if err != nil {
			t.Fatal(err)
		}
		warnings, err := Config(c)
		if err != nil || (len(warnings) > 0) != (want != "") || !strings.Contains(strings.Join(warnings, "\n"), want) {
			t.Errorf("%s: got %q, %v; want %q", toml, warnings, err, want)
		}
	}
}

func TestCheckNamesSpaceAfterSecret(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	await.NoError(t, os.WriteFile(file, []byte("secret \r\n"), 0o600))
	const kafka = "[uplink.kafka]\nbrokers = ['127.0.0.1:1']\ntls.enabled = true\n"
	for _, toml := range []string{
		kafka + "sasl = { mechanism = 'PLAIN', user = 'u', password_file = %q }",
		kafka + "sasl = { mechanism = 'OAUTHBEARER', token_file = %q }",
		kafka + "[uplink.proxy]\nurl = 'http://127.0.0.1:1'\nuser = 'u'\npassword_file = %q",
		"[uplink.mqtt]\nurl = 'mqtts://127.0.0.1:1'\nclient_id = 'c'\nuser = 'u'\npassword_file = %q",
		"[[bridge]]\nname = 'b'\nurl = 'mqtts://127.0.0.1:1'\nclient_id = 'c'\ntopics = ['a/#']\nuser = 'u'\npassword_file = %q",
	} {
		c, err := config.Parse("test", fmt.Appendf(nil, toml, file))
		await.NoError(t, err)
		if warnings, err := Config(c); err != nil || !strings.Contains(strings.Join(warnings, "\n"), file+" ends with a space") {
			t.Errorf("%s: got %q, %v; want a warning about the space", toml, warnings, err)
		}
	}
}

func TestCheckWarnsAboutVirtualIP(t *testing.T) {
	cert, key := certstest.New(t, "plant").Issue("gateways") // for 127.0.0.1
	for toml, want := range map[string]string{
		"": "no MQTT listener is on all addresses",
		fmt.Sprintf("[[mqtt.listener]]\naddress = ':8883'\ncert_file = %q\nkey_file = %q", cert, key): "lacks the virtual IP 203.0.113.10",
	} {
		c, err := config.Parse("test", fmt.Appendf(nil, "[site]\nkey_file = %q\nvirtual_ip = '203.0.113.10/24'\n%s", key, toml))
		if err != nil {
			t.Fatal(err)
		}
		if warnings, _ := Config(c); !strings.Contains(strings.Join(warnings, "\n"), want) { // the error is about the site's key
			t.Errorf("%s: got %q, want %q", toml, warnings, want)
		}
	}
}

func TestCheckWarnsAboutStandInCertificate(t *testing.T) {
	cert, key := filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")
	await.NoError(t, certs.GatewayRequest("pi-4").Issue(cert, key))
	c, err := config.Parse("test", fmt.Appendf(nil, "[[mqtt.listener]]\naddress = ':8883'\ncert_file = %q\nkey_file = %q", cert, key))
	await.NoError(t, err)
	if warnings, err := Config(c); err != nil || !strings.Contains(strings.Join(warnings, "\n"), cert+" is self-signed") {
		t.Errorf("got %q, %v; want a warning about the certificate", warnings, err)
	}
}

// A card with a static address has that in its certificate, but only the name of the virtual IP.
func TestNameOfVirtualIPIsEnough(t *testing.T) {
	cert, key := filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")
	await.NoError(t, certs.Request{Hosts: []string{"203.0.113.11", "hall-7-nord-vip.local"}}.Issue(cert, key))
	c, err := config.Parse("test", fmt.Appendf(nil, "gateway.site = '_Hall 7.Nord'\n[site]\nkey_file = %q\nvirtual_ip = '203.0.113.10/24'\n"+
		"[[mqtt.listener]]\naddress = ':8883'\ncert_file = %q\nkey_file = %[1]q", key, cert))
	await.NoError(t, err)
	if warnings, _ := Config(c); strings.Contains(strings.Join(warnings, "\n"), "lacks the virtual IP") {
		t.Errorf("got %q, want no warning about the certificate", warnings)
	}
}

// TestCheckReportsWrongRouteOnce checks that a bad route is reported once, although both devices and external
// brokers use it.
func TestCheckReportsWrongRouteOnce(t *testing.T) {
	c, err := config.Parse("test", []byte("[[mqtt.route]]\nfilter = '#'\nstream = 'mqtt'\nkey = '{level}'"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err = Config(c); err == nil || strings.Count(err.Error(), "{level} is unknown") != 1 {
		t.Errorf("got %v, want one error for {level}", err)
	}
}

func TestCheckReadable(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := checkReadable(os.Getuid(), []string{file}); len(err) > 0 {
		t.Errorf("own file: got %v, want no error", err)
	}
	if err := checkReadable(12345, []string{file}); len(err) != 1 || !strings.HasSuffix(err[0].Error(), "chown -h 12345 "+file) {
		t.Errorf("file of another user: got %v, want a chown command", err)
	}
}

func TestCheckRejectsUnsupportedAWSProfile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "aws")
	c, err := config.Parse("test", fmt.Appendf(nil, "[uplink.kafka]\nbrokers = ['h:9198']\nsasl = {mechanism = 'AWS_MSK_IAM', credentials_file = %q}", file))
	await.NoError(t, err)
	await.NoError(t, os.WriteFile(file, nil, 0o600))
	if _, err := Config(c); err != nil {
		t.Errorf("before the keys are written: got %v, want no error", err)
	}
	await.NoError(t, os.WriteFile(file, []byte("[default]\ncredential_process = /bin/get-keys\n"), 0o600))
	_, err = Config(c)
	if want := file + ": its profile uses credential_process"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestCheckRecognizesEncryptedKeys(t *testing.T) {
	cert, key := certstest.New(t, "plant").Issue("gateway")
	for _, block := range []*pem.Block{
		{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte("x")},
		{Type: "RSA PRIVATE KEY", Bytes: []byte("x"), Headers: map[string]string{"Proc-Type": "4,ENCRYPTED", "DEK-Info": "AES-256-CBC,00"}},
	} {
		await.NoError(t, os.WriteFile(key, pem.EncodeToMemory(block), 0o600))
		for _, table := range []string{
			"[[mqtt.listener]]\naddress = ':8883'",
			"[kafka]\nlisten = '127.0.0.1:9093'",
			"[status]\nhttp = ':7612'",
			"[uplink.kafka]\nbrokers = ['h:9093']\n[uplink.kafka.tls]",
			"[uplink.mqtt]\nurl = 'mqtts://h'\n[uplink.mqtt.tls]",
			"[[bridge]]\nname = 'b'\nurl = 'mqtts://h'\nclient_id = 'c'\ntopics = ['#']\n[bridge.tls]",
		} {
			c, err := config.Parse("test", fmt.Appendf(nil, "%s\ncert_file = %q\nkey_file = %q", table, cert, key))
			await.NoError(t, err)
			_, err = Config(c)
			if want := "is encrypted with a passphrase: run `openssl pkey -in " + key; !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s in %s: got %v, want %q", block.Type, table, err, want)
			}
		}
	}
}
