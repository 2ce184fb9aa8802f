package agent

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/mqtt"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// browse sends a request such as "GET /api/v1/topics" to the web UI. login is "USER:PASSWORD", or "" for none.
func (a *Agent) browse(t *testing.T, login, request string) (status int, body string) {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(await.Context(t), method, a.status.URL()+path, strings.NewReader(map[string]string{"POST": "{}"}[method]))
	await.NoError(t, err)
	if user, password, ok := strings.Cut(login, ":"); ok {
		r.SetBasicAuth(user, password)
	}
	response, err := http.DefaultClient.Do(r)
	await.NoError(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	await.NoError(t, err)
	return response.StatusCode, string(text)
}

func TestWebUIIsOnByDefault(t *testing.T) {
	if address := config.Default().Status.HTTP; !admission.IsLoopback(address) {
		t.Fatalf("the default address is %q, want a loopback address", address)
	}
	a := newAgent(t, "")
	run(t, a)
	a.awaitMQTT(t)
	a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: 1, Key: []byte("a/b"), Value: []byte("21.5"),
		Headers: []batch.RecordHeader{{Key: "mqtt.retain", Value: []byte("1")}}})
	for request, want := range map[string]string{
		"GET /":                                   "<title>Cistern</title>",
		"GET /api/v1/topics?depth=1":              `"path":"a/b"`,
		"GET /api/v1/topics?expand=a":             `"retained":true`,
		"GET /api/v1/topics/messages?topic=a/b":   `"text":"21.5"`,
		"GET /api/v1/topics/messages?topic=a/%2B": "without wildcards",
		"GET /api/v1/viewer":                      `"actions": true`,
	} {
		if status, body := a.browse(t, "", request); !strings.Contains(body, want) {
			t.Errorf("%s: got status %d and %q, want %s", request, status, body, want)
		}
	}
}

// One option opens the web UI to the network. It then uses TLS, with a certificate that survives a restart, and
// serves nothing without the password of an MQTT user.
func TestWebUIOnTheNetwork(t *testing.T) {
	c := newAgent(t, "[status]\nhttp = '0.0.0.0:0'").config
	c.MQTT.PasswordFile = filepath.Join(t.TempDir(), "users")
	hash, err := users.Hash("secret", true)
	await.NoError(t, err)
	await.NoError(t, os.WriteFile(c.MQTT.PasswordFile, []byte("anna:"+hash+"\n"), 0o600))
	roots := x509.NewCertPool()
	for start := range 2 {
		a := New(c, "test", testLog(t))
		stop := run(t, a)
		a.awaitMQTT(t)
		if start == 0 {
			certificate, err := os.ReadFile(filepath.Join(c.Gateway.Data, "web-ui.pem"))
			await.NoError(t, err)
			roots.AppendCertsFromPEM(certificate)
		}
		browser := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots}}}
		address := strings.TrimPrefix(a.status.URL(), "https://")
		for prefix, want := range map[string]int{"https://anna:secret@": 200, "https://anna:wrong@": 401, "https://": 401, "http://anna:secret@": 400} {
			for _, path := range []string{"/", "/metrics", "/api/v1/topics"} {
				response, err := browser.Get(prefix + address + path)
				await.NoError(t, err)
				response.Body.Close()
				if response.StatusCode != want {
					t.Errorf("start %d, %s: got status %d, want %d", start, prefix+address+path, response.StatusCode, want)
				}
			}
		}
		stop()
	}
}

// Without a certificate, the gateway serves its devices, and nothing on the web UI's address.
func TestWebUIStaysOffWithoutCertificate(t *testing.T) {
	a := newAgent(t, "[status]\nhttp = '0.0.0.0:0'")
	await.NoError(t, os.Mkdir(filepath.Join(a.config.Gateway.Data, "web-ui.pem"), 0o700))
	run(t, a)
	a.awaitMQTT(t)
	await.True(t, func() bool {
		return slices.ContainsFunc(a.Status().Health, func(w api.ActiveWarning) bool { return strings.Contains(w.Detail, "its certificate can't be stored") })
	}, "the note")
	if address := a.status.Addr(); address != nil {
		t.Errorf("the gateway listens on %s, want no address", address)
	}
}

func TestTakenWebUIPortIsANote(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	defer taken.Close()
	a := newAgent(t, fmt.Sprintf("[status]\nhttp = '%s'", taken.Addr()))
	if _, errs := check.Start(a.config); len(errs) > 0 {
		t.Errorf("CheckStart: got %v, want no error", errs)
	}
	run(t, a)
	a.awaitMQTT(t)
	var d *api.Document
	var i int
	await.True(t, func() bool {
		d = a.Status()
		i = slices.IndexFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == api.SetupAdvice })
		return i >= 0
	}, "the note")
	if d.Health[i].Severity != api.Info || !strings.Contains(d.Health[i].Detail, taken.Addr().String()) {
		t.Errorf("got the warnings %+v, want a note with the address", d.Health)
	}
	if d.Gateway.WebUI != "" {
		t.Errorf("the status has the web UI at %s, want none", d.Gateway.WebUI)
	}
}

const webUIACL = `
user anna
topic readwrite #
user watcher
topic read #
user press
topic readwrite public/#
`

func TestWebUINeedsLoginWhereMQTTDoes(t *testing.T) {
	local, network := mqtt.Listener{Address: "127.0.0.1:1883"}, mqtt.Listener{Address: ":1883"}
	anonymous := mqtt.Listener{Address: ":1884", Anonymous: true}
	certified := mqtt.Listener{Address: ":8883", Server: certs.Server{CAFile: "ca.pem"}}
	unnamed := mqtt.Listener{Address: ":8883", Anonymous: true, Server: certs.Server{CAFile: "ca.pem", CertificateUser: certs.NoUser}}
	for _, test := range []struct {
		name                string
		listeners           []mqtt.Listener
		passwordFile, kafka string
		want                bool
	}{
		{"the default", []mqtt.Listener{local}, "", "", false},
		{"anonymous on the network", []mqtt.Listener{local, anonymous}, "", "", false},
		{"Kafka clients on loopback", []mqtt.Listener{local}, "", "127.0.0.1:9092", false},
		{"a password file", []mqtt.Listener{local}, "users", "", true},
		{"users on the network", []mqtt.Listener{network}, "", "", true},
		{"users on one of two listeners", []mqtt.Listener{anonymous, network}, "", "", true},
		{"certificates", []mqtt.Listener{local, certified}, "", "", true},
		{"certificates without names", []mqtt.Listener{unnamed}, "", "", true},
		{"Kafka users", []mqtt.Listener{local}, "", ":9092", true},
		{"no listener", nil, "", "", true},
	} {
		c := config.Default()
		c.MQTT.Listeners, c.MQTT.PasswordFile, c.Kafka.Address = test.listeners, test.passwordFile, test.kafka
		if got := c.NeedsAuthentication(); got != test.want {
			t.Errorf("%s: got %t, want %t", test.name, got, test.want)
		}
	}
}
