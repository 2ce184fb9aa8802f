package admin

import (
	"cmp"
	"context"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

// Register implements api.Registry. It must be called before Listen.
func (s *Server) Register(route *api.Route, h api.Handler) {
	if s.handlers == nil {
		s.handlers = map[*api.Route]api.Handler{}
	}
	s.handlers[route] = h
}

// routeHandler returns the handler that serves an admin request.
func (s *Server) routeHandler(route *api.Route) http.HandlerFunc {
	if route == api.ReplayRoute {
		return s.replay
	}
	return func(w http.ResponseWriter, r *http.Request) { s.serveJSON(route, w, r) }
}

// serveJSON decodes a request, passes it to the registered handler, and writes the response.
func (s *Server) serveJSON(route *api.Route, w http.ResponseWriter, r *http.Request) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(api.RequestTimeout + api.WriteTimeout))
	into := reflect.New(route.Request)
	if r.Method == http.MethodPost {
		if err := readRequest(w, r, into.Interface(), cmp.Or(route.MaxBytes, api.DefaultMaxRequestBytes)); err != nil {
			api.WriteError(w, r, fault.Invalid.Errorf("bad request: %v", err))
			return
		}
	}
	request := into.Elem().Interface()
	do, ok := s.handlers[route]
	switch {
	case !ok && route.Unsupported == nil:
		api.NotFound(w, r)
		return
	case !ok:
		api.WriteError(w, r, route.Unsupported)
		return
	}
	audit.SetDetails(r.Context(), requestDetails(request))
	ctx, cancel := context.WithTimeout(r.Context(), api.RequestTimeout)
	defer cancel()
	response, err := do(ctx, request)
	if err != nil {
		api.WriteError(w, r, err)
		return
	}
	writeJSON(w, http.StatusOK, response)
}

// readRequest decodes the body of r into request, within ReadTimeout.
func readRequest(w http.ResponseWriter, r *http.Request, request any, maxBytes int64) error {
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(api.ReadTimeout))
	if err := json.UnmarshalRead(http.MaxBytesReader(w, r.Body, maxBytes), request, strictJSON); err != nil {
		return explainJSON(err)
	}
	// Clear the deadline. net/http keeps reading to detect when the client closes the connection, and
	// would cancel the request if that read timed out.
	_ = control.SetReadDeadline(time.Time{})
	return nil
}

// strictJSON reads what encoding/json writes, but ignores no part of a request. An unknown field may be a newer
// CLI asking for something that this version can't do.
var strictJSON = json.JoinOptions(
	jsonv1.DefaultOptionsV1(),
	jsonv1.ReportErrorsWithLegacySemantics(false),
	json.MatchCaseInsensitiveNames(false),
	json.RejectUnknownMembers(true),
	jsontext.AllowDuplicateNames(false),
	json.WithUnmarshalers(json.UnmarshalFromFunc(rejectNull)),
)

// rejectNull rejects null for a value that can't be nil. A script's `"dry_run": null` must not pass for false.
func rejectNull(d *jsontext.Decoder, into any) error {
	nullable := []reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map, reflect.Interface}
	if d.PeekKind() == jsontext.KindNull && !slices.Contains(nullable, reflect.TypeOf(into).Elem().Kind()) {
		return errNull
	}
	return errors.ErrUnsupported // decode it as usual
}

var errNull = errors.New("must not be null")

// explainJSON replaces an error that names Go types with one that names the place in the request.
func explainJSON(err error) error {
	if large, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return fmt.Errorf("it is larger than %d bytes", large.Limit)
	}
	wrong, ok := errors.AsType[*json.SemanticError](err)
	if !ok {
		return err
	}
	place := cmp.Or(wrong.JSONPointer, "the JSON value")
	switch {
	case errors.Is(err, json.ErrUnknownName):
		return fmt.Errorf("unknown field %s", place)
	case errors.Is(err, errNull):
		return fmt.Errorf("%s %w", place, errNull)
	}
	return fmt.Errorf("%s has the wrong type or format; see docs/reference/openapi.yaml", place)
}

// needsOperator reports whether clients of the site port need an operator key for the given mux pattern.
func needsOperator(pattern string) bool {
	if r := api.RouteFor(pattern); r != nil && r.BetweenGateways {
		return false
	}
	hasMethod := strings.Contains(pattern, " ") // otherwise the request matches no route
	return hasMethod && !strings.HasPrefix(pattern, "GET ")
}
