package admin

import (
	"crypto/tls"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"cistern/agent/admin/basicauth"
	"cistern/agent/api"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
)

// serveWithAuth starts a server with HTTPS and the user anna, whose password is "secret".
func serveWithAuth(t *testing.T) (s *Server, browser *http.Client, passwordFile string) {
	ca := certstest.New(t, "ca")
	f := basicauth.Files{PasswordFile: filepath.Join(t.TempDir(), "users")}
	f.CertFile, f.KeyFile = ca.Issue("gateway-1")
	hash, err := users.Hash("secret", true)
	await.NoError(t, err)
	await.NoError(t, users.Edit(f.PasswordFile, func(f *users.File) error { return f.SetHash("anna", hash) }))
	g := example()
	g.tails = make(chan api.TailQuery, 1)
	s = &Server{HTTP: "127.0.0.1:0", Gatherer: g, WebUI: http.NotFoundHandler()}
	if s.Auth, err = basicauth.Open(f); err != nil {
		t.Fatal(err)
	}
	serve(t, s)
	return s, &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: ca.Pool}}}, f.PasswordFile
}

// With authentication, the TCP address serves everything that a loopback address does, but only to known
// users.
func TestBasicAuth(t *testing.T) {
	s, browser, _ := serveWithAuth(t)
	for _, test := range []struct {
		method, path, password, site string
		want                         int
	}{
		{"GET", "/api/v1/status", "", "", 401},
		{"GET", "/metrics", "", "", 401},
		{"GET", "/health", "wrong", "", 401},
		{"GET", "/api/v1/status", "secret", "", 200},
		{"GET", "/metrics", "secret", "", 200},
		{"GET", "/api/v1/tail?last=-1", "secret", "", 400},
		{"GET", "/api/v1/tail?last=-1", "secret", "cross-site", 403},
		{"POST", "/api/v1/drain/pause", "", "", 401},
		{"POST", "/api/v1/drain/pause", "secret", "same-origin", 409}, // there is no uplink
		{"POST", "/api/v1/drain/pause", "secret", "cross-site", 403},
		{"POST", "/reboot", "secret", "same-origin", 404},
	} {
		r, err := http.NewRequest(test.method, "https://"+s.Addr().String()+test.path, strings.NewReader("{}"))
		await.NoError(t, err)
		if test.password != "" {
			r.SetBasicAuth("anna", test.password)
		}
		r.Header.Set("Sec-Fetch-Site", test.site)
		resp, err := browser.Do(r)
		await.NoError(t, err)
		resp.Body.Close()
		if resp.StatusCode != test.want {
			t.Errorf("%s %s with password %q from %q: got %d, want %d", test.method, test.path, test.password, test.site, resp.StatusCode, test.want)
		}
	}
}

// An open /tail ends when its user is removed or the password changes.
func TestTailEndsWhenCredentialsAreRevoked(t *testing.T) {
	for name, change := range map[string]func(*users.File) error{
		"removed":      func(f *users.File) error { return f.Remove("anna") },
		"new password": func(f *users.File) error { return f.Set("anna", "other") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, browser, passwords := serveWithAuth(t)
			r, err := http.NewRequestWithContext(await.Context(t), "GET", "https://"+s.Addr().String()+"/api/v1/tail", nil)
			await.NoError(t, err)
			r.SetBasicAuth("anna", "secret")
			response, err := browser.Do(r)
			await.NoError(t, err)
			defer response.Body.Close()
			if response.StatusCode != http.StatusOK {
				t.Fatalf("got status %d, want 200", response.StatusCode)
			}
			await.NoError(t, users.Edit(passwords, change))
			if _, err := io.Copy(io.Discard, response.Body); err != nil {
				t.Errorf("the tail has not ended: %v", err)
			}
		})
	}
}
