package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	_ "net/http/pprof" // on http.DefaultServeMux, which nothing else uses
	"net/url"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/record"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
)

// audience is the group of clients that can reach a listener.
type audience int

const (
	loopback      audience = iota // the TCP address on a loopback interface
	authenticated                 // the TCP address, for authenticated users
	dataOwner                     // the unix socket
	sitePort                      // the site port, for clients that have the site key
)

// isAdministrator reports whether the clients have proved that they own the data directory or have the site key.
func (a audience) isAdministrator() bool { return a == dataOwner || a == sitePort }

// hasWebUI reports whether the clients may use the web UI.
func (a audience) hasWebUI() bool { return a == loopback || a == authenticated }

// routeTable maps the patterns of an http.ServeMux to their handlers.
type routeTable map[string]http.Handler

const profilePattern = "GET /debug/pprof/{profile...}"

// handler returns the handler for a listener.
func (s *Server) handler(clients audience) http.Handler {
	routes := s.routes(clients)
	mux := http.NewServeMux()
	for pattern, h := range routes {
		if isVersioned(pattern) {
			h = requireKnownParameters(pattern, h)
		}
		mux.Handle(pattern, h)
	}
	mux.Handle("/", s.unmatched(clients, mux))
	sameOrigin := http.NewCrossOriginProtection()
	sameOrigin.SetDenyHandler(http.HandlerFunc(denyCrossOrigin))
	switch clients {
	case dataOwner:
		return mux
	case sitePort:
		return s.requireOperator(mux)
	case authenticated:
		return s.identify(clients, sameOrigin.Handler(mux))
	}
	return s.requireKnownHost(s.identify(clients, sameOrigin.Handler(mux)))
}

// routes returns everything that the clients of a listener may request, except for the web UI's files.
// TestOpenAPIDoc describes each of these routes.
func (s *Server) routes(clients audience) routeTable {
	routes := routeTable{
		"GET /api/v1/status":  withWriteDeadline(s.forward(s.status)),
		"GET /api/v1/report":  withWriteDeadline(s.report),
		"GET /health":         withWriteDeadline(s.health),
		"GET /metrics":        withWriteDeadline(s.metrics),
		"GET /api/v1/devices": seeDevices.require(s.auditValues(clients, withWriteDeadline(s.forward(s.devices)))),
		"GET /api/v1/tail":    readMessages.require(s.auditExport(clients, "tail", http.HandlerFunc(s.tail))),
		profilePattern:        act.require(s.auditExport(clients, "profile", http.DefaultServeMux)),
	}
	for pattern, route := range api.Routes() {
		if clients.isAdministrator() || route.FromWebUI {
			routes[pattern] = act.require(s.auditRoute(clients, route))
		}
	}
	if clients.isAdministrator() {
		routes["GET /api/v1/bundle/{part}"] = s.auditExport(clients, "bundle", withWriteDeadline(s.bundlePart))
		routes["GET /api/v1/config/layers"] = withWriteDeadline(s.forward(s.layers))
		return routes
	}
	routes["GET /api/v1/viewer"] = withWriteDeadline(describeViewer(clients))
	if s.Topics != nil {
		routes["GET /api/v1/topics"] = s.topicQuery(clients, s.topicTree)
		routes["GET /api/v1/topics/messages"] = s.topicQuery(clients, s.topicHistory)
	}
	if s.WebUI != nil {
		for _, pattern := range webui.Patterns() {
			routes[pattern] = http.HandlerFunc(s.serveWebUI)
		}
	}
	return routes
}

// unmatched returns the handler for the requests that match no pattern of mux other than "/".
func (s *Server) unmatched(clients audience, mux *http.ServeMux) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		allowed := slices.DeleteFunc([]string{http.MethodGet, http.MethodPost}, func(method string) bool {
			_, pattern := mux.Handler(&http.Request{Method: method, URL: r.URL})
			return pattern == "/"
		})
		switch {
		case len(allowed) > 0:
			w.Header().Set("Allow", strings.Join(allowed, ", "))
			api.WriteError(w, r, fault.MethodNotAllowed.Errorf("%s only accepts %s", r.URL.Path, strings.Join(allowed, " and ")))
		case clients.hasWebUI():
			s.serveWebUI(w, r)
		default:
			api.NotFound(w, r)
		}
	}
}

func (s *Server) serveWebUI(w http.ResponseWriter, r *http.Request) {
	ui := s.WebUI
	if hidesDevices(r) {
		ui = s.WebUIWithoutDevices
	}
	if ui == nil {
		api.NotFound(w, r)
		return
	}
	ui.ServeHTTP(w, r)
}

// requireKnownHost rejects requests for unknown host names; see admission.Hosts.
func (s *Server) requireKnownHost(h http.Handler) http.Handler {
	return admission.Hosts{Address: s.HTTP, Names: s.Hosts}.Protect(h, "hosts in [status]", s.logger(), api.WriteError)
}

// withWriteDeadline limits h's response to WriteTimeout. http.Server.WriteTimeout can't be used for this,
// because tails and profiles may take longer.
func withWriteDeadline(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(api.WriteTimeout))
		h(w, r)
	}
}

// document returns the status, without what the client of r may not see.
func (s *Server) document(r *http.Request) *api.Document {
	if hidesDevices(r) {
		return s.Gatherer.Status().WithoutDevices()
	}
	return s.Gatherer.Status()
}

func (s *Server) status(w http.ResponseWriter, r *http.Request) {
	writeJSON(w, http.StatusOK, s.document(r))
}

func (s *Server) report(w http.ResponseWriter, r *http.Request) {
	writeJSON(w, http.StatusOK, digest.NewReport(s.document(r), s.ReportEvery))
}

func (s *Server) health(w http.ResponseWriter, r *http.Request) {
	active := s.document(r).Health
	code := http.StatusOK
	healthy := api.Healthy(active)
	if !healthy {
		code = http.StatusServiceUnavailable
	}
	writeJSON(w, code, api.HealthResponse{Healthy: healthy, Warnings: active})
}

func (s *Server) metrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	_ = WriteMetrics(w, s.Gatherer.Status(), s.Sets...) // fails only if the client has disconnected
}

// tail streams committed records as they arrive, one JSON object or CSV row per line.
func (s *Server) tail(w http.ResponseWriter, r *http.Request) {
	q, err := parseTailQuery(r.URL.Query())
	if err != nil {
		api.WriteError(w, r, err)
		return
	}
	if v := viewerOf(r); v != nil {
		if metadata.IsReserved(q.Stream) {
			api.WriteError(w, r, fault.Forbidden.Errorf("the web UI does not serve internal streams; use `cistern tail`"))
			return
		}
		q.Viewer = v
	}
	claim, ctx := claimFor(w, r)
	tails := s.tailLimitFor(r)
	if !tails.admit(&claim) {
		api.WriteError(w, r, errTooManyTails)
		return
	}
	defer tails.release(&claim)
	if q.Stream == metadata.AuditStream {
		s.Audit.Flush(ctx)
	}
	writeRecord, writeError := startTail(w, r)
	timeout := api.WriteTimeout
	if !q.Follow && q.Viewer == nil {
		timeout = exportPause
	}
	control := http.NewResponseController(w)
	_ = control.Flush() // so that the client gets the header before the first record
	send := func(write func() error) error {
		if err := extendWriteDeadline(ctx, w, timeout); err != nil {
			return err
		}
		if err := write(); err != nil {
			return err
		}
		return control.Flush()
	}
	if r.Header.Get(api.GapsHeader) != "" && !wantsCSV(r) {
		q.OnGap = func(gap api.TailGap) error {
			return send(func() error { return json.NewEncoder(w).Encode(api.GapLine{Gap: &gap}) })
		}
	}
	err = s.Gatherer.Tail(ctx, q, func(rec *api.TailRecord) error {
		if hidesDevices(r) {
			rec.Headers = slices.DeleteFunc(rec.Headers, func(h api.TailHeader) bool { return record.NamesDevice(h.Key) })
		}
		return send(func() error { return writeRecord(rec) })
	})
	_ = extendWriteDeadline(ctx, w, timeout) // the last record may have been written long ago
	switch err := orEvicted(ctx, err); {
	case err == nil:
	case !errors.Is(err, context.Canceled):
		_ = writeError(err)
	case !q.Follow:
		_ = writeError(api.ErrTailCutShort)
	}
}

func wantsCSV(r *http.Request) bool { return r.URL.Query().Get("format") == "csv" }

// startTail starts the response to a tail in the requested format. writeError writes the last line of one that has failed.
func startTail(w http.ResponseWriter, r *http.Request) (writeRecord tail.Emit, writeError func(error) error) {
	w.Header().Set("Cache-Control", "no-store")
	if wantsCSV(r) {
		w.Header().Set("Content-Type", "text/csv; charset=utf-8")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		rows, _ := tail.NewCSV(w) // if the client has disconnected, the next write fails too
		return rows.Write, rows.WriteIncomplete
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	lines := json.NewEncoder(w)
	writeRecord = func(rec *api.TailRecord) error { return lines.Encode(rec) }
	writeError = func(err error) error { return lines.Encode(api.ErrorLine{Error: api.DescribeError(r, err)}) }
	return writeRecord, writeError
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(v) // fails only if the client has disconnected
}

// reportPanics logs a panic in next as an incident. Otherwise net/http would only write it to the debug log.
func (s *Server) reportPanics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			p := recover()
			if p == nil {
				return
			}
			if p != http.ErrAbortHandler {
				s.logger().Error("status: a handler has panicked", incident.Panic.Attr(), "panic", p, "stack", string(debug.Stack()))
			}
			panic(http.ErrAbortHandler) // closes the connection, so that a partial response is not mistaken for a complete one
		}()
		next.ServeHTTP(w, r)
	})
}

func parseTailQuery(v url.Values) (api.TailQuery, error) {
	q := api.TailQuery{Filter: cmp.Or(v.Get("filter"), "#"), Stream: v.Get("stream"), Follow: true}
	if !packet.ValidFilter(q.Filter) {
		return q, fault.Invalid.Errorf("bad query: %q is not a topic filter: + matches one level and # all remaining levels, and each must be a whole level", q.Filter)
	}
	switch v.Get("from") {
	case "beginning":
		q.Beginning = true
	case "", "end":
	default:
		return q, fault.Invalid.Errorf("bad query: from is %q; must be beginning or end", v.Get("from"))
	}
	var err error
	for name, n := range map[string]*int64{"last": &q.Last, "limit": &q.Limit} {
		if *n, err = strconv.ParseInt(cmp.Or(v.Get(name), "0"), 10, 64); err != nil || *n < 0 {
			return q, fault.Invalid.Errorf("bad query: %s is %q; must be a non-negative integer", name, v.Get(name))
		}
	}
	if q.Since, err = parseTime(v, "since"); err != nil {
		return q, err
	}
	if q.Until, err = parseTime(v, "until"); err != nil {
		return q, err
	}
	if isReversed := !q.Until.IsZero() && q.Until.Before(q.Since); isReversed {
		return q, fault.Invalid.Errorf("bad query: until is before since")
	}
	if f := v.Get("format"); !slices.Contains([]string{"", "json", "csv"}, f) {
		return q, fault.Invalid.Errorf("bad query: format is %q; must be json or csv", f)
	}
	if f := v.Get("follow"); f != "" {
		if q.Follow, err = strconv.ParseBool(f); err != nil {
			return q, fault.Invalid.Errorf("bad query: follow is %q; must be true or false", f)
		}
	}
	q.Follow = q.Follow && q.Until.IsZero()
	return q, nil
}

func (s *Server) layers(w http.ResponseWriter, r *http.Request) {
	if s.Layers == nil {
		api.WriteError(w, r, api.ErrNoSiteConfig)
		return
	}
	writeJSON(w, http.StatusOK, s.Layers())
}
