package admission

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
)

func TestHosts(t *testing.T) {
	own, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	short, _, _ := strings.Cut(own, ".")
	var log strings.Builder
	hosts := Hosts{Address: "gateway.plant:8080", Names: []string{"Proxy.example"}}
	reject := func(w http.ResponseWriter, _ *http.Request, err error) {
		http.Error(w, err.Error(), http.StatusForbidden)
	}
	h := hosts.Protect(http.NotFoundHandler(), "--hosts", slog.New(slog.NewTextHandler(&log, nil)), reject)
	for host, want := range map[string]bool{
		"": true, "10.0.0.7:8080": true, "[fe80::1]:8080": true, "[::1]": true, "LOCALHOST:9": true, "gateway.plant": true,
		"proxy.example.:443": true, own + ":8080": true, short + ".local": true,
		"evil.example": false, "localhost.evil.example": false, "127.0.0.1.evil.example:8080": false, short + ".evil.example": false,
		"evil.proxy.example": false, "evil.local": false, ".": false, ":8080": false,
	} {
		r, w := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
		r.Host = host
		h.ServeHTTP(w, r)
		if got := w.Code != http.StatusForbidden; got != want || (!want && !strings.Contains(w.Body.String(), "add the name to --hosts")) {
			t.Errorf("%q: got %d %s, want allowed = %t", host, w.Code, w.Body, want)
		}
	}
	if !strings.Contains(log.String(), "--hosts") {
		t.Errorf("got the log %q, want a rejection with its fix", &log)
	}
	if (Hosts{Address: "127.0.0.1:8080"}).Allows(short + ".local") {
		t.Error("a loopback listener allows a name that anybody on the network can claim")
	}
}
