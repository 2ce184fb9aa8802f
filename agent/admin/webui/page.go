// Package webui serves the web page with the state of all gateways, and its data.
//
// The page is the same on a gateway and at the centre (`cistern fleet --serve`). A gateway also serves
// the details of each gateway of its site, devices, records and orders: see package status.
//
// The folder files has the page: HTML, CSS and JavaScript modules that the browser gets as they are. Begin
// with page.js. uPlot draws the plot; `make vendor-page` updates it.
package webui

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"strconv"
	"sync"

	"github.com/klauspost/compress/gzhttp"
	"github.com/klauspost/compress/gzip"

	"cistern/agent/fleet"
)

//go:embed files
var files embed.FS

// Source has the data of the page. Its methods allow concurrent calls.
type Source interface {
	// View returns the state of the gateways of a site, or of all if site is "".
	View(ctx context.Context, site string) (fleet.View, error)
	// History returns the last day of a site, or of all if site is "".
	History(ctx context.Context, site string) (fleet.History, error)
}

// Handler serves the page at /, and its data:
//
//	/fleet?site=                a fleet.View
//	/fleet?site=&rows=&filter=  the same for people, with this many sites at most: see fleet.View.Shorten
//	/fleet/history?site=        a fleet.History
func Handler(s Source) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /", static())
	mux.HandleFunc("GET /fleet", func(w http.ResponseWriter, r *http.Request) {
		v, err := s.View(r.Context(), r.FormValue("site"))
		if rows, _ := strconv.Atoi(r.FormValue("rows")); rows > 0 {
			v.Shorten(r.FormValue("filter"), rows)
		}
		respond(w, v, err)
	})
	mux.HandleFunc("GET /fleet/history", func(w http.ResponseWriter, r *http.Request) {
		h, err := s.History(r.Context(), r.FormValue("site"))
		respond(w, h, err)
	})
	return compress(withPolicy(mux))
}

// compress compresses large answers. The fastest level saves most of it, and a gateway's processor is slow.
func compress(h http.Handler) http.Handler {
	wrap, err := gzhttp.NewWrapper(gzhttp.CompressionLevel(gzip.BestSpeed), gzhttp.EnableZstd(false))
	if err != nil {
		panic(err) // not reached: the options are valid
	}
	return wrap(h)
}

// policy allows the page only its own files and requests to its own server. So text from a device can't
// run as a script, even if the page had a mistake. No other page may show this one in a frame.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

func withPolicy(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Referrer-Policy", "no-referrer")
		h.ServeHTTP(w, r)
	})
}

// static serves the files of the page. Browsers keep them until the program has other ones.
func static() http.Handler {
	root, err := fs.Sub(files, "files")
	if err != nil {
		panic(err) // not reached: the folder is embedded
	}
	server := http.FileServerFS(root)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-cache") // ask each time whether the ETag is still valid
		w.Header().Set("ETag", tag())
		server.ServeHTTP(w, r)
	})
}

// tag returns the ETag of all files.
var tag = sync.OnceValue(func() string {
	sum := sha256.New()
	if err := fs.WalkDir(files, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := files.ReadFile(path)
		sum.Write(content)
		return err
	}); err != nil {
		panic(err) // not reached: the files are embedded
	}
	return fmt.Sprintf(`W/"%x"`, sum.Sum(nil)[:8])
})

// respond writes v as JSON, or the error.
func respond(w http.ResponseWriter, v any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		v = map[string]string{"error": err.Error()}
	}
	_ = json.NewEncoder(w).Encode(v) // fails only if the client has gone
}
