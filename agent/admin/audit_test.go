package admin

import (
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/agent/admin/audit"
	"cistern/agent/admin/basicauth"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
)

// Each kind of denial is recorded, and only once, however the client varies its request and its address.
func TestWebDenialsAreAudited(t *testing.T) {
	https, _, passwords := serveWithAuth(t)
	file, err := users.Watch(passwords)
	await.NoError(t, err)
	rules := filepath.Join(t.TempDir(), "acl")
	await.NoError(t, os.WriteFile(rules, []byte("user anna\ntopic read a/#\n"), 0o600))
	const pause = "POST /api/v1/drain/pause"
	for _, test := range []struct {
		guard                      *basicauth.Guard
		request, login, site, want string // a * is different in each request
	}{
		{request: pause, want: "drain.pause who=anonymous"},
		{request: pause, login: "anna:secret", want: `drain.pause who="web user anna"`},
		{request: pause, login: "anna:secret", site: "cross-site", want: `drain.pause who="web user anna"`},
		{request: pause, login: "anna:*", want: "drain.pause who=anonymous"},
		{request: pause, login: "anna:*", guard: https.Auth, want: "drain.pause who=anonymous"},
		{request: "GET /debug/pprof/*", want: "profile who=anonymous"},
		{request: "GET /api/v1/devices", login: "anna:secret", want: `devices who="web user anna"`},
		{request: "GET /api/v1/tail?stream=cistern.*", login: "anna:secret", want: `tail who="web user anna"`},
		{request: "GET /api/v1/viewer", login: "*:secret", want: "login who=anonymous"},
		{request: "GET /*", login: "*:secret", guard: https.Auth, want: "login who=anonymous"},
	} {
		var log strings.Builder
		s, stop := start(t, example(), func(s *Server) {
			s.Auth = test.guard
			s.Web = WebAccess{LoginRequired: true, Users: basicauth.NewUsers(users.NewVerifier(file), 1, 1), ACLs: fixedACLs(acl.Open(rules))}
			s.Audit = audit.Open(audit.Config{Data: t.TempDir(), Clock: func() string { return "" }, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		})
		web := s.servers[len(s.servers)-1].Handler
		for i := range 3 {
			vary := strings.NewReplacer("*", fmt.Sprint(i)).Replace
			method, path, _ := strings.Cut(vary(test.request), " ")
			r := httptest.NewRequestWithContext(t.Context(), method, "http://localhost"+path, nil)
			r.RemoteAddr = vary("127.0.*.1:1")
			r.Header.Set("Sec-Fetch-Site", test.site)
			if user, password, ok := strings.Cut(vary(test.login), ":"); ok {
				r.SetBasicAuth(user, password)
			}
			web.ServeHTTP(httptest.NewRecorder(), r)
		}
		stop()
		want := "action=" + test.want + " via=http from=127.0.0.1 result=denied"
		if got := log.String(); !strings.Contains(got, want) || strings.Count(got, "result=denied") != 1 {
			t.Errorf("%s as %q: got\n%swant one denial: %s", test.request, test.login, got, want)
		}
	}
}
