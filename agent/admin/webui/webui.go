// Package webui serves the web UI, which shows the state of all gateways, and the data behind it.
//
// The UI is the same on a gateway and upstream (`cistern fleet --serve`). A gateway additionally serves
// devices, records, admin requests and the details of each gateway in its site; see package admin.
//
// The files directory holds the UI: HTML, CSS and JavaScript modules that are served without a build step.
// The entry point is page.js. Plots are drawn by uPlot, which the script update-uplot updates.
package webui

import (
	"cmp"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"path"
	"slices"
	"strconv"
	"sync"

	"github.com/klauspost/compress/gzhttp"
	"github.com/klauspost/compress/gzip"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/base/fault"
)

//go:embed files
var files embed.FS

// Source provides the data for the web UI. It must be safe for concurrent use.
type Source interface {
	// View returns the state of a site's gateways, or of all sites if site is "".
	View(ctx context.Context, site string) fleet.View
	// History returns the last day's history of a site, or of all sites if site is "".
	History(site string) fleet.History
}

// Handler serves the web UI at /, and its data:
//
//	/api/v1/fleet?site=                a fleet.View
//	/api/v1/fleet?site=&rows=&filter=  the same for display, limited to this many sites; see fleet.View.Shorten
//	/api/v1/fleet/history?site=        a fleet.History
func Handler(s Source) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", static())
	for pattern, query := range queries {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			result, err := query(s, r)
			Respond(w, r, result, err)
		})
	}
	return Wrap(mux)
}

// queries are the requests for data, by their pattern.
var queries = map[string]func(Source, *http.Request) (any, error){
	"GET /api/v1/fleet": func(s Source, r *http.Request) (any, error) {
		rows, err := strconv.Atoi(cmp.Or(r.FormValue("rows"), "0"))
		if err != nil || rows < 0 {
			return nil, fault.Invalid.Errorf("rows must be a number of sites, or 0 for all; got %q", r.FormValue("rows"))
		}
		v := s.View(r.Context(), r.FormValue("site"))
		if rows > 0 {
			v.Shorten(r.FormValue("filter"), rows)
		}
		return v, nil
	},
	"GET /api/v1/fleet/history": func(s Source, r *http.Request) (any, error) {
		return s.History(r.FormValue("site")), nil
	},
}

// Patterns returns the http.ServeMux patterns of the data that [Handler] serves, in no particular order.
func Patterns() []string { return slices.Collect(maps.Keys(queries)) }

// Wrap adds compression and the web UI's security headers to the responses of h.
func Wrap(h http.Handler) http.Handler { return compress(withPolicy(h)) }

// compress compresses large responses. It uses the fastest level, which achieves most of the savings, because
// a gateway's CPU is slow.
func compress(h http.Handler) http.Handler {
	wrap, err := gzhttp.NewWrapper(gzhttp.CompressionLevel(gzip.BestSpeed), gzhttp.EnableZstd(false))
	if err != nil {
		panic(err) // not reached: the options are valid
	}
	return wrap(h)
}

// policy is the Content Security Policy. It restricts the UI to its own files and its own server, so that
// text from a device can't run as a script even if the UI has a bug. It also forbids other pages to embed the
// UI in a frame.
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

// plotLibrary is embedded and served with gzip, which every browser accepts. That keeps the binary smaller.
const plotLibrary = "uplot/uPlot.iife.min.js"

// static serves the UI's files. Browsers cache them until the binary contains different ones.
func static() http.Handler {
	root, err := fs.Sub(files, "files")
	if err != nil {
		panic(err) // unreachable: the directory is embedded
	}
	server := http.FileServerFS(root)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := path.Join(".", r.URL.Path)
		if name == plotLibrary {
			name += ".gz"
		}
		isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
		if _, err := fs.Stat(root, name); err != nil || !isRead {
			api.NotFound(w, r)
			return
		}
		w.Header().Set("Cache-Control", "no-cache") // revalidate the ETag on every request
		w.Header().Set("ETag", etag())
		if path.Ext(name) == ".gz" {
			w.Header().Set("Content-Type", "text/javascript; charset=utf-8")
			w.Header().Set("Content-Encoding", "gzip")
			http.ServeFileFS(w, r, root, name)
			return
		}
		server.ServeHTTP(w, r)
	})
}

// etag returns the ETag that all files share.
var etag = sync.OnceValue(func() string {
	sum := sha256.New()
	if err := fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := files.ReadFile(name)
		sum.Write(content)
		return err
	}); err != nil {
		panic(err) // not reached: the files are embedded
	}
	return fmt.Sprintf(`W/"%x"`, sum.Sum(nil)[:8])
})

// Respond writes the result of a query as JSON, or its error. An error without a code means that the logs
// can't be read at the moment.
func Respond(w http.ResponseWriter, r *http.Request, result any, err error) {
	if err != nil {
		api.WriteError(w, r, cmp.Or(fault.CodeOf(err), fault.Unavailable).Wrap(err))
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(result) // fails only if the client has disconnected
}
