package admin

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/bridge/auth/acl"
	"cistern/gossip/base/await"
)

// openWriteACL lets devices publish anywhere and read their own topics, and the user admin do everything.
const openWriteACL = "pattern write #\npattern read %u/#\nuser admin\ntopic readwrite #\n"

func fixedACLs(files ...*acl.File) func() []*acl.File { return func() []*acl.File { return files } }

func openACLs(t *testing.T, texts ...string) func() []*acl.File {
	var files []*acl.File
	for _, text := range texts {
		path := filepath.Join(t.TempDir(), "acl")
		await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		files = append(files, acl.Open(path))
	}
	return fixedACLs(files...)
}

// requestAs returns a request from a user whose password Server.Auth has checked. It comes from a loopback
// address, as through a tunnel.
func requestAs(t *testing.T, user, request string) *http.Request {
	method, path, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(t.Context(), method, path, strings.NewReader("{}"))
	r.RemoteAddr = "127.0.0.1:1"
	r.SetBasicAuth(user, "")
	return r
}

func TestActionsOnTheNetworkNeedAGrant(t *testing.T) {
	for _, test := range []struct {
		user                  string
		acls                  []string
		onLoopback, onNetwork bool
	}{
		{"device", nil, true, false},
		{"device", []string{openWriteACL}, false, false},
		{"device", []string{openWriteACL + "pattern read #"}, true, false},
		{"device", []string{openWriteACL + "user device\ntopic read #"}, true, false},
		{"device", []string{"pattern readwrite #"}, true, false},
		{"device", []string{"topic readwrite #"}, false, false},
		{"admin", []string{openWriteACL}, true, true},
		{"admin", []string{"user admin\ntopic read #\ntopic write #"}, true, true},
		{"admin", []string{"pattern read a", openWriteACL}, true, true},
		{"admin", []string{openWriteACL + "topic deny a"}, false, false},
	} {
		for address, want := range map[string]bool{
			"127.0.0.1:7612": test.onLoopback, "[::1]:7612": test.onLoopback,
			":7612": test.onNetwork, "0.0.0.0:7612": test.onNetwork, "[::]:7612": test.onNetwork, "10.0.0.1:7612": test.onNetwork, "pi:7612": test.onNetwork,
		} {
			s := &Server{HTTP: address, Gatherer: example(), Web: WebAccess{ACLs: openACLs(t, test.acls...)}}
			serve := func(request string) *httptest.ResponseRecorder {
				w := httptest.NewRecorder()
				s.handler(authenticated).ServeHTTP(w, requestAs(t, test.user, request))
				return w
			}
			for _, request := range []string{"POST /api/v1/drain/pause", "GET /debug/pprof/cmdline"} {
				w := serve(request)
				if isDenied := w.Code == http.StatusForbidden && strings.Contains(w.Body.String(), "topic readwrite #"); isDenied == want {
					t.Errorf("%s at %s as %s with the ACLs %q: got %d %s", request, address, test.user, test.acls, w.Code, w.Body)
				}
			}
			if got := strings.Contains(serve("GET /api/v1/viewer").Body.String(), `"actions": true`); got != want {
				t.Errorf("at %s as %s with the ACLs %q: the web UI offers actions: %v, want %v", address, test.user, test.acls, got, want)
			}
		}
	}
}
