package webui

import (
	"compress/gzip"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"cistern/agent/fleet"
	"cistern/gossip/base/await"
)

// maxBytes limits the web UI, which is part of the binary and is loaded over slow links. The files have 157,000
// bytes, a seventh of them uPlot. The rest is room for small changes.
const maxBytes = 165_000

func TestWebUIIsSmall(t *testing.T) {
	size := int64(0)
	if err := fs.WalkDir(files, ".", func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err == nil {
			size += info.Size()
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if size > maxBytes {
		t.Errorf("the web UI has %d bytes, at most %d are allowed", size, maxBytes)
	}
}

type source struct{}

func (s source) View(context.Context, string) fleet.View {
	return fleet.View{Site: strings.Repeat("plant ", 1000)}
}

func (s source) History(site string) fleet.History {
	return fleet.History{Times: []int64{int64(len(site))}}
}

func get(t *testing.T, s Source, path string, header ...string) *httptest.ResponseRecorder {
	t.Helper()
	r, w := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil), httptest.NewRecorder()
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	Handler(s).ServeHTTP(w, r)
	return w
}

func TestFilesAreCached(t *testing.T) {
	first := get(t, source{}, "/page.js")
	if first.Code != 200 || !strings.Contains(first.Header().Get("Content-Type"), "javascript") {
		t.Fatalf("got %d, %v; want a script", first.Code, first.Header())
	}
	if again := get(t, source{}, "/page.js", "If-None-Match", first.Header().Get("ETag")); again.Code != http.StatusNotModified {
		t.Errorf("with the ETag of the same file: got %d, want 304", again.Code)
	}
	if other := get(t, source{}, "/page.js", "If-None-Match", `W/"other"`); other.Code != 200 {
		t.Errorf("with another ETag: got %d, want 200", other.Code)
	}
}

func TestPlotLibraryIsCompressedOnce(t *testing.T) {
	w := get(t, source{}, "/"+plotLibrary, "Accept-Encoding", "gzip")
	if w.Header().Get("Content-Encoding") != "gzip" || !strings.Contains(w.Header().Get("Content-Type"), "javascript") {
		t.Fatalf("got %d, %v; want a script with gzip", w.Code, w.Header())
	}
	unzipped, err := gzip.NewReader(w.Body)
	await.NoError(t, err)
	script, err := io.ReadAll(unzipped)
	await.NoError(t, err)
	if !strings.Contains(string(script), "var uPlot=") {
		t.Errorf("got %.100q, want uPlot", script)
	}
}

func TestResponses(t *testing.T) {
	for path, test := range map[string]struct {
		code int
		body string
	}{
		"/":                              {200, "<title>Cistern</title>"},
		"/nothing":                       {404, ""},
		"/api/v1/fleet":                  {200, `"site":"plant `},
		"/api/v1/fleet?rows=many":        {400, "rows must be a number"},
		"/api/v1/fleet?rows=-1":          {400, "rows must be a number"},
		"/api/v1/fleet/history?site=abc": {200, `"times":[3]`},
	} {
		w := get(t, source{}, path)
		if w.Code != test.code || !strings.Contains(w.Body.String(), test.body) {
			t.Errorf("%s: got %d %.200s, want %d %s", path, w.Code, w.Body, test.code, test.body)
		}
		for name, want := range map[string]string{"Content-Security-Policy": "default-src 'none'", "X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer"} {
			if got := w.Header().Get(name); !strings.HasPrefix(got, want) {
				t.Errorf("%s: %s is %q, want %s", path, name, got, want)
			}
		}
	}
}

func TestLargeResponsesAreCompressed(t *testing.T) {
	if w := get(t, source{}, "/api/v1/fleet", "Accept-Encoding", "gzip, zstd"); w.Header().Get("Content-Encoding") != "gzip" || w.Body.Len() > 1000 {
		t.Errorf("got %v and %d bytes, want gzip", w.Header(), w.Body.Len())
	}
}

func TestFailedQueryIsUnavailable(t *testing.T) {
	w := httptest.NewRecorder()
	Respond(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/api/v1/topics", nil), nil, errors.New("no leader"))
	if want := `"detail":"no leader","code":"unavailable"`; w.Code != 503 || !strings.Contains(w.Body.String(), want) {
		t.Errorf("got %d %s, want 503 %s", w.Code, w.Body, want)
	}
}
