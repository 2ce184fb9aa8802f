package basicauth

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
)

// server is a protected HTTP server at a loopback address.
type server struct {
	t       *testing.T
	address string
	ca      *certstest.CA
	guard   *Guard
}

func start(t *testing.T) *server {
	t.Helper()
	s := &server{t: t, ca: certstest.New(t, "ca")}
	f := Files{PasswordFile: filepath.Join(t.TempDir(), "users")}
	f.CertFile, f.KeyFile = s.ca.Issue("gateway-1")
	if err := users.Edit(f.PasswordFile, func(f *users.File) error {
		hash, err := users.Hash("secret", true)
		if err != nil {
			return err
		}
		return f.SetHash("anna", hash)
	}); err != nil {
		t.Fatal(err)
	}
	var err error
	if s.guard, err = Open(f); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	s.address = l.Addr().String()
	web := &http.Server{ReadHeaderTimeout: await.Limit, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "welcome")
	})}
	l = s.guard.Protect(web, l)
	ended := make(chan struct{})
	go func() { web.Serve(l); close(ended) }()
	t.Cleanup(func() { web.Close(); <-ended })
	return s
}

// get sends a request from a loopback address on a new connection, and returns the status of the response. It
// returns 0 if the connection was closed.
func (s *server) get(from, user, password string) int {
	s.t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	client := http.Client{Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: s.ca.Pool}}}
	r, err := http.NewRequestWithContext(await.Context(s.t), http.MethodGet, "https://"+s.address, nil)
	await.NoError(s.t, err)
	if user != "" {
		r.SetBasicAuth(user, password)
	}
	resp, err := client.Do(r)
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

func TestAuthentication(t *testing.T) {
	s := start(t)
	for _, test := range []struct {
		user, password string
		want           int
	}{{"anna", "secret", 200}, {"anna", "wrong", 401}, {"ben", "secret", 401}, {"", "", 401}} {
		if got := s.get("127.0.0.1", test.user, test.password); got != test.want {
			t.Errorf("%q with password %q: got %d, want %d", test.user, test.password, got, test.want)
		}
	}
	if resp, err := http.Get("http://" + s.address); err == nil {
		defer resp.Body.Close()
		if resp.StatusCode == 200 {
			t.Error("an unencrypted request was served")
		}
	}
}

// An address that sends many wrong passwords is rejected for a while. Other addresses are not affected.
func TestWrongPasswords(t *testing.T) {
	s := start(t)
	await.True(t, func() bool { return s.get("127.0.0.2", "anna", "wrong") == 0 }, "the address to be rejected")
	if got := s.get("127.0.0.1", "anna", "secret"); got != 200 {
		t.Errorf("from another address: got %d, want 200", got)
	}
	await.True(t, func() bool { return s.get("127.0.0.2", "anna", "secret") == 200 }, "the address to be accepted again")
}

// Connections that send nothing don't lock out other addresses.
func TestIdleConnections(t *testing.T) {
	s := start(t)
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("127.0.0.2")}}
	first, err := dialer.Dial("tcp", s.address)
	await.NoError(t, err)
	defer first.Close()
	for range 2 * maxUnauthenticated {
		c, err := dialer.Dial("tcp", s.address)
		await.NoError(t, err)
		defer c.Close()
	}
	if got := s.get("127.0.0.1", "anna", "secret"); got != 200 {
		t.Errorf("from another address: got %d, want 200", got)
	}
	await.NoError(t, first.SetReadDeadline(time.Now().Add(await.Limit)))
	if _, err := first.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the first silent connection is still open")
	}
}
