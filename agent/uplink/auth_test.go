//go:build e2e

package uplink

import (
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// awaitUplink waits until the uplink is down with text in its error, or until it is up if text is "".
func (g *gateway) awaitUplink(t *testing.T, text string) {
	t.Helper()
	var u status.Uplink
	if !await.Until(func() bool {
		u = g.Drain.Status().Uplink
		return (text == "" && u.State == status.UplinkUp) || (text != "" && u.State == status.UplinkDown && strings.Contains(u.LastError, text))
	}) {
		t.Fatalf("the uplink is %s (%s), want %q", u.State, u.LastError, text)
	}
}

func rewrite(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// A new CA and a new password take effect without a restart. A missing file causes a warning.
func TestUplinkFilesAreReloaded(t *testing.T) {
	t.Parallel()
	for name, upstream := range map[string]func(t *testing.T, certFile, keyFile string) (toml string){
		"kafka": func(t *testing.T, certFile, keyFile string) string {
			server := &tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}}
			fake := startKafka(t, kfake.TLS(server), kfake.EnableSASL(), kfake.Superuser("PLAIN", "u", "second"))
			return fmt.Sprintf("[uplink.kafka]\nbrokers = [%q]\ntls.ca_file = 'CA'\n[uplink.kafka.sasl]\nmechanism = 'PLAIN'\n", fake.ListenAddrs()[0])
		},
		"mqtt": func(t *testing.T, certFile, keyFile string) string {
			users := t.TempDir() + "/users"
			if out, err := exec.Command("mosquitto_passwd", "-b", "-c", users, "u", "second").CombinedOutput(); err != nil {
				t.Skipf("mosquitto_passwd: %v %s", err, out)
			}
			m := mosquittotest.Start(t, fmt.Sprintf("allow_anonymous false\npassword_file %s\ncertfile %s\nkeyfile %s", users, certFile, keyFile))
			return fmt.Sprintf("[uplink.mqtt]\nurl = 'mqtts://%s'\ntls.ca_file = 'CA'\n", m.Address)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			previous, ca, password := certstest.New(t, "previous"), certstest.New(t, "ca"), secretFile(t, "first")
			certFile, keyFile := ca.Issue("upstream")
			toml := strings.Replace(upstream(t, certFile, keyFile), "'CA'", "'"+previous.File+"'", 1)
			a := open(t, fmt.Sprintf("[[stream]]\nname = 'mqtt'\n%suser = 'u'\npassword_file = %q\n", toml, password))
			a.drainRecord(t)
			a.awaitUplink(t, "ca_file")
			if err := os.Rename(ca.File, previous.File); err != nil {
				t.Fatal(err)
			}
			a.awaitUplink(t, "password_file")
			rewrite(t, password, "second")
			a.awaitUplink(t, "")
			os.Remove(password)
			await.True(t, func() bool { return strings.Contains(fmt.Sprint(a.cfg.Credentials.Problems()), password) }, "a problem with the missing file")
		})
	}
}

// requireToken makes a cluster offer OAUTHBEARER and accept only the given message.
func requireToken(fake *kfake.Cluster, message string) {
	fake.ControlKey(int16(kmsg.SASLHandshake), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		return r.ResponseKind(), nil, true
	})
	fake.ControlKey(int16(kmsg.SASLAuthenticate), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		resp := r.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		if string(r.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes) != message {
			resp.SASLAuthBytes = []byte(`{"status":"invalid_token"}`)
		}
		return resp, nil, true
	})
}

func TestTokenFile(t *testing.T) {
	t.Parallel()
	fake, token := startKafka(t), secretFile(t, "expired")
	requireToken(fake, "n,,\x01auth=Bearer valid\x01\x01")
	a := open(t, fmt.Sprintf("[[stream]]\nname = 'mqtt'\n[uplink.kafka]\nbrokers = [%q]\nsasl = {mechanism = 'OAUTHBEARER', token_file = %q}\n", fake.ListenAddrs()[0], token))
	a.drainRecord(t)
	a.awaitUplink(t, "rejects the token")
	rewrite(t, token, "valid\n")
	a.awaitUplink(t, "")
}

// startProxy returns the URL of an HTTP proxy that connects to 127.0.0.1 whatever host is requested.
func startProxy(t *testing.T) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		to, err := net.Dial("tcp", "127.0.0.1:"+r.URL.Port())
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		defer to.Close()
		from, _, _ := http.NewResponseController(w).Hijack()
		io.WriteString(from, "HTTP/1.1 200 OK\r\n\r\n")
		go func() { io.Copy(from, to); from.Close() }()
		io.Copy(to, from)
	}))
	t.Cleanup(s.Close)
	return s.URL
}

// The brokers and the token endpoint have names that only the proxy can resolve.
func TestTokenEndpointBehindProxy(t *testing.T) {
	t.Parallel()
	var tokens atomic.Int64
	endpoint := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if id, secret, _ := r.BasicAuth(); id != "u" || secret != "a%2Bb" || r.FormValue("scope") != "kafka" || r.FormValue("grant_type") != "client_credentials" {
			http.Error(w, `{"error":"invalid_client"}`, http.StatusUnauthorized)
			return
		}
		if got, want := r.PostFormValue("audience"), "https://kafka/?a&b"; got != want {
			t.Errorf("got the audience %q, want %q", got, want)
		}
		tokens.Add(1)
		io.WriteString(w, `{"access_token":"valid","expires_in":3600}`)
	}))
	t.Cleanup(endpoint.Close)
	fake, secret := startKafka(t), secretFile(t, "wrong")
	requireToken(fake, "n,,\x01auth=Bearer valid\x01pool=7\x01\x01")
	ca := secretFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: endpoint.Certificate().Raw})))
	a := open(t, fmt.Sprintf(`[[stream]]
name = 'mqtt'
[uplink.proxy]
url = %q
[uplink.kafka]
brokers = [%q]
sasl = {mechanism = 'OAUTHBEARER', token_url = %q, ca_file = %q, user = 'u', password_file = %q, scope = 'kafka', audience = 'https://kafka/?a&b', extensions = ['pool=7']}
`, startProxy(t), strings.Replace(fake.ListenAddrs()[0], "127.0.0.1", "kafka.invalid", 1), strings.Replace(endpoint.URL, "127.0.0.1", "example.com", 1), ca, secret))
	a.drainRecord(t)
	a.awaitUplink(t, "401 Unauthorized invalid_client")
	rewrite(t, secret, "a+b")
	await.True(t, func() bool { return a.Drain.Status().Uplink.Records == 1 }, "the record upstream")
	if n := tokens.Load(); n != 1 {
		t.Errorf("got %d tokens, want one for all connections", n)
	}
}

// Temporary AWS credentials are reloaded after they are rotated, and never appear in an error.
func TestAWSCredentialsAreReloaded(t *testing.T) {
	t.Setenv("AWS_REGION", "eu-central-1") // the broker's address has none
	ca := certstest.New(t, "ca")
	certFile, keyFile := ca.Issue("upstream")
	fake := startKafka(t, kfake.TLS(&tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}}))
	fake.ControlKey(int16(kmsg.SASLHandshake), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		if mechanism := r.(*kmsg.SASLHandshakeRequest).Mechanism; mechanism != "AWS_MSK_IAM" {
			t.Errorf("got the mechanism %q", mechanism)
		}
		return r.ResponseKind(), nil, true
	})
	fake.ControlKey(int16(kmsg.SASLAuthenticate), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		var signed map[string]string
		if err := json.Unmarshal(r.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes, &signed); err != nil {
			t.Error(err)
		}
		resp := r.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		scope := regexp.MustCompile(`^ID-2/\d{8}/eu-central-1/kafka-cluster/aws4_request$`)
		if token := signed["x-amz-security-token"]; token == "TOKEN-2" && scope.MatchString(signed["x-amz-credential"]) {
			resp.SASLAuthBytes = []byte(`{"version":"2020_10_22"}`)
		} else {
			resp.ErrorCode, resp.ErrorMessage = kerr.SaslAuthenticationFailed.Code, new("Access denied for X-Amz-Security-Token="+token)
		}
		return resp, nil, true
	})
	const credentials = "[default]\naws_access_key_id = ID-%d\naws_secret_access_key = SECRET\naws_session_token = TOKEN-%[1]d\n"
	file := secretFile(t, fmt.Sprintf(credentials, 1))
	a := open(t, fmt.Sprintf("[[stream]]\nname = 'mqtt'\n[uplink.kafka]\nbrokers = [%q]\ntls.ca_file = %q\nsasl = {mechanism = 'AWS_MSK_IAM', credentials_file = %q}\n",
		fake.ListenAddrs()[0], ca.File, file))
	a.drainRecord(t)
	a.awaitUplink(t, "Access denied")
	if text := a.Drain.Status().Uplink.LastError; !strings.Contains(text, "renew credentials_file") || strings.Contains(text, "TOKEN-1") {
		t.Errorf("got %q, want a fix and no token", text)
	}
	rewrite(t, file, fmt.Sprintf(credentials, 2)+"# rotated\n")
	await.True(t, func() bool { a.sink.RetryNow(); return a.Drain.Status().Uplink.Records == 1 }, "the record upstream")
}
