package admin

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/host/privdrop"
)

// auditAction returns the name of a route in the audit log, such as site.evacuate.
func auditAction(pattern string) string {
	_, path, _ := strings.Cut(pattern, api.BasePath)
	return strings.ReplaceAll(path, "/", ".")
}

// newRecord returns the record for a request, without its details and its result.
func (s *Server) newRecord(clients audience, r *http.Request, action string) audit.Record {
	record := audit.Record{Action: action, Who: audit.Anonymous, Via: audit.ViaHTTP, SudoUser: fmt.Sprintf("%.64s", r.Header.Get(api.SudoHeader))}
	record.From, _, _ = net.SplitHostPort(r.RemoteAddr)
	switch p := requestPeer(r); clients {
	case dataOwner:
		record.Via = audit.ViaSocket
		record.From = ""
		if p.uid >= 0 {
			record.Who = "unix user " + privdrop.Name(p.uid)
		}
	case sitePort:
		record.Via = audit.ViaSitePort
		if s.Identify != nil {
			record.Who = s.Identify(p.tls)
		}
	}
	if v := viewerOf(r); v != nil {
		record.SudoUser = "" // only the CLI sets it
		if v.user != "" {
			record.Who = "web user " + v.user
		}
	}
	return record
}

// auditRoute returns the handler for a route, wrapped with audit logging. The audit record of a change is
// durable before the change starts.
func (s *Server) auditRoute(clients audience, route *api.Route) http.Handler {
	action := auditAction(route.Pattern)
	serve := s.routeHandler(route)
	if route.Unaudited {
		return serve
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		record := s.newRecord(clients, r, action)
		ctx, finish := s.Audit.Begin(r.Context(), record)
		result := &resultWriter{ResponseWriter: w}
		defer func() { finish(result.text()) }()
		serve(result, r.WithContext(ctx))
	})
}

// viewerAuditInterval is how often the audit log notes that a user of the web UI is reading data, or is
// being denied.
const viewerAuditInterval = time.Hour

// auditExport returns a handler that records each request before h returns any data. The parts of a support
// bundle are recorded as a single export.
//
// A viewer's requests are recorded without their details, and only from time to time. Otherwise a web UI that
// is left open, or any process on the host, could push older records out of the audit log.
func (s *Server) auditExport(clients audience, action string, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		record := s.newRecord(clients, r, action)
		record.Result = audit.Started
		isViewer := viewerOf(r) != nil
		if query := queryDetails(r); len(query) > 0 && !isViewer {
			record.Details = query
		}
		switch {
		case isViewer:
			s.Audit.AddEvery(viewerAuditInterval, record)
		case action == "bundle":
			s.Audit.AddOnce(record)
		default:
			s.Audit.Add(record)
		}
		h.ServeHTTP(w, r)
	})
}

// auditValues is auditExport for a device list, which contains messages only if the request asks for values.
func (s *Server) auditValues(clients audience, h http.Handler) http.HandlerFunc {
	audited := s.auditExport(clients, "devices", h)
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("values") {
			audited.ServeHTTP(w, r)
		} else {
			h.ServeHTTP(w, r)
		}
	}
}

// auditDenials returns a handler that records the requests to the web UI that h denies. It goes by the
// response, so it covers every check. A client can't choose the text of a record, so there are few distinct ones.
func (s *Server) auditDenials(clients audience, h http.Handler) http.Handler {
	privileged := http.NewServeMux()
	for pattern, route := range s.routes(clients) {
		if _, ok := route.(guarded); ok {
			privileged.Handle(pattern, route)
		}
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		result := &resultWriter{ResponseWriter: w}
		r = withViewer(r) // so that the user whom h identifies is known here
		h.ServeHTTP(result, r)
		if result.text() != audit.Denied {
			return
		}
		record := s.newRecord(clients, r, "")
		record.Result = audit.Denied
		_, pattern := privileged.Handler(r)
		_, _, hasCredentials := r.BasicAuth()
		switch {
		case pattern == profilePattern:
			record.Action = "profile"
		case pattern != "":
			record.Action = auditAction(pattern)
		case hasCredentials && record.Who == audit.Anonymous:
			record.Action = "login"
		default:
			return // such as a browser's first request, before it asks for the password
		}
		s.Audit.AddEvery(viewerAuditInterval, record)
	})
}

// queryDetails returns the parameters that select the records of a tail or a device.
func queryDetails(r *http.Request) map[string]string {
	details := map[string]string{}
	for _, name := range []string{"client", "stream", "filter", "from", "since", "until"} {
		if value := r.URL.Query().Get(name); value != "" {
			details[name] = fmt.Sprintf("%.512s", value)
		}
	}
	return details
}

// requestDetails returns the details of a request for the audit log: the whole request, unless it may contain
// secrets.
func requestDetails(request any) any {
	type revision struct {
		Revision int64 `json:"revision"`
	}
	switch r := request.(type) {
	case struct{}:
		return nil
	case api.Proposal:
		return revision{r.Revision}
	case configdata.Document:
		return revision{r.Revision}
	case configdata.Cancellation:
		return revision{r.Revision}
	case api.UserChanges:
		return audit.UsersOf(r)
	}
	return request
}

// resultWriter records whether a response reported success or failure.
type resultWriter struct {
	http.ResponseWriter
	code int // 0 before the response
}

// text returns the audit.Record.Result.
func (w *resultWriter) text() string {
	switch w.code {
	case 0, http.StatusInternalServerError:
		return audit.Unknown
	case http.StatusOK:
		return audit.OK
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusTooManyRequests:
		return audit.Denied
	}
	return audit.Failed
}

// WriteHeader implements http.ResponseWriter.
func (w *resultWriter) WriteHeader(code int) {
	w.code = code
	w.ResponseWriter.WriteHeader(code)
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w *resultWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
