package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	_ "net/http/pprof" // on http.DefaultServeMux, which nothing else uses
	"time"

	"cistern/bridge/netutil/admission"
	"cistern/gossip/metadata"
)

// audience is the group of clients that can reach a listener.
type audience int

const (
	anyNetwork  audience = iota // the TCP address, reachable from other machines: no records, no names of devices, no profiles
	sameMachine                 // the TCP address on a loopback interface
	loggedIn                    // the TCP address, for users who have logged in
	dataOwner                   // the unix socket
	keyHolder                   // the site port, for clients that have the site's key
)

// handler returns the handler for a listener, with the paths that its clients may use.
func (s *Server) handler(clients audience) http.Handler {
	mux := http.NewServeMux()
	document := func() *Document {
		if clients == anyNetwork {
			return withoutDevices(*s.Gatherer.Status())
		}
		return s.Gatherer.Status()
	}
	status := s.forward(clients, func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, http.StatusOK, document()) })
	report := func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, NewReport(document(), s.ReportEvery))
	}
	mux.HandleFunc("GET /status", withWriteDeadline(status))
	mux.HandleFunc("GET /report", withWriteDeadline(report))
	mux.HandleFunc("GET /health", withWriteDeadline(func(w http.ResponseWriter, _ *http.Request) { writeHealth(w, document().Health) }))
	mux.HandleFunc("GET /metrics", withWriteDeadline(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
		_ = WriteMetrics(w, s.Gatherer.Status(), s.Sets...) // fails only if the client has gone
	}))
	switch clients {
	case sameMachine:
		mux.Handle("/", s.pageHandler(clients))
		return s.requireKnownHost(mux)
	case loggedIn:
		mux.Handle("/", s.pageHandler(clients))
	case dataOwner, keyHolder:
		s.handleDetails(mux, clients)
		s.handleBundle(mux, clients)
		mux.HandleFunc("GET /config/layers", withWriteDeadline(s.forward(clients, s.layers)))
		s.handleOrders(mux, clients)
		if clients == keyHolder {
			return s.requireOperator(mux)
		}
	default:
		return s.requireKnownHost(http.MaxBytesHandler(mux, 0))
	}
	return mux
}

// handleDetails adds the paths with the data of devices.
func (s *Server) handleDetails(mux *http.ServeMux, clients audience) {
	mux.HandleFunc("GET /devices", withWriteDeadline(s.forward(clients, s.devices)))
	mux.Handle("GET /tail", s.auditExport(clients, "tail", http.HandlerFunc(s.tail)))
	mux.Handle("GET /debug/pprof/", s.auditExport(clients, "profile", http.DefaultServeMux))
}

// handleOrders adds the orders that the clients may give.
func (s *Server) handleOrders(mux *http.ServeMux, clients audience) {
	for _, o := range routes {
		if clients == dataOwner || clients == keyHolder || o.fromPage {
			mux.Handle(o.pattern, s.auditRoute(clients, o))
		}
	}
}

// pageHandler returns the handler for browsers, with the web page and its paths. It refuses orders from the pages of other
// web sites.
func (s *Server) pageHandler(clients audience) http.Handler {
	mux := http.NewServeMux()
	s.handleDetails(mux, clients)
	s.handleOrders(mux, clients)
	if s.Page != nil {
		mux.Handle("GET /", s.Page)
	}
	return http.NewCrossOriginProtection().Handler(mux)
}

// requireKnownHost refuses requests for foreign host names: see admission.Hosts.
func (s *Server) requireKnownHost(h http.Handler) http.Handler {
	return admission.Hosts{Address: s.HTTP, Names: s.Hosts}.Protect(h, "hosts in [status]", s.logger())
}

// withWriteDeadline gives h writeTimeout for its response. Tails and profiles may take
// longer, so http.Server.WriteTimeout can't be used.
func withWriteDeadline(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
		h(w, r)
	}
}

func writeHealth(w http.ResponseWriter, active []ActiveWarning) {
	code, healthy := http.StatusOK, Healthy(active)
	if !healthy {
		code = http.StatusServiceUnavailable
	}
	writeJSON(w, code, map[string]any{"healthy": healthy, "warnings": active})
}

// tail writes committed records as they arrive, one JSON object a line.
func (s *Server) tail(w http.ResponseWriter, r *http.Request) {
	q, err := parseTailQuery(r.URL.Query())
	if err != nil {
		writeJSON(w, http.StatusBadRequest, errorBody{err.Error()})
		return
	}
	select {
	case s.tails <- struct{}{}:
		defer func() { <-s.tails }()
	default:
		writeJSON(w, http.StatusServiceUnavailable, errorBody{"too many tails are running; stop one of them first"})
		return
	}
	if q.Stream == metadata.AuditStream {
		s.Audit.Flush(r.Context())
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	control, lines := http.NewResponseController(w), json.NewEncoder(w)
	_ = control.Flush() // so that the client gets the header before the first record
	err = s.Gatherer.Tail(r.Context(), q, func(rec *TailRecord) error {
		if err := control.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
			return err
		}
		if err := lines.Encode(rec); err != nil {
			return err
		}
		return control.Flush()
	})
	if err != nil && !errors.Is(err, context.Canceled) {
		_ = lines.Encode(errorBody{err.Error()})
	}
}

// errorBody is the JSON of a response that reports an error.
type errorBody struct {
	Error string `json:"error"`
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(v) // fails only if the client has gone
}
