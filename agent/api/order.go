package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"cistern/agent/admin/audit"
)

const (
	orderBytesMax = 4 << 10
	// orderTimeout is long enough for an election of the controller, which has to get the order.
	orderTimeout = 30 * time.Second
)

// route says how an order is served. The unix socket and the site port serve all orders.
type route struct {
	pattern string // method and path. With GET the order changes nothing, and needs no operator's key
	// unavailable is the error of a gateway that has no handler for the order. With nil the gateway answers 404.
	unavailable     error
	betweenGateways bool  // the site's key is enough at the site port; otherwise an operator's key is needed as well
	fromPage        bool  // the web page may send it, through the TCP address
	bytesMax        int64 // of the request; 0 means orderBytesMax
	audit           auditing

	serve func(*Server, http.ResponseWriter, *http.Request)
}

// routes has all orders by their patterns. It is complete when the package is initialised.
var routes = map[string]*route{}

// declare adds a route. Only orders that are not JSON call it directly.
func declare(r route) *route {
	routes[r.pattern] = &r
	return &r
}

// Order is one kind of request to a gateway, with both its sides. Request and Answer travel as JSON.
type Order[Request, Answer any] struct{ route *route }

// order declares an Order.
func order[Request, Answer any](r route) Order[Request, Answer] {
	o := Order[Request, Answer]{declare(r)}
	o.route.serve = o.serve
	return o
}

// Send gives the order to the client's gateway. After a context error it may or may not have been carried out.
func (o Order[Request, Answer]) Send(ctx context.Context, c *Client, request Request) (Answer, error) {
	return call[Answer](ctx, c, o.route.pattern, &request)
}

// Handle lets do carry out the orders that s gets. It must be called before s.Listen. do must allow concurrent calls.
func (o Order[Request, Answer]) Handle(s *Server, do func(context.Context, Request) (Answer, error)) {
	if s.handlers == nil {
		s.handlers = map[*route]any{}
	}
	s.handlers[o.route] = do
}

func (o Order[Request, Answer]) serve(s *Server, w http.ResponseWriter, r *http.Request) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(orderTimeout + writeTimeout))
	var request Request
	if err := readOrder(w, r, &request, cmp.Or(o.route.bytesMax, orderBytesMax)); err != nil && r.Method == http.MethodPost {
		writeJSON(w, http.StatusBadRequest, errorBody{fmt.Sprintf("bad order: %v", err)})
		return
	}
	do, ok := s.handlers[o.route].(func(context.Context, Request) (Answer, error))
	switch {
	case !ok && o.route.unavailable == nil:
		http.NotFound(w, r)
		return
	case !ok:
		writeJSON(w, http.StatusConflict, errorBody{o.route.unavailable.Error()})
		return
	}
	audit.SetDetails(r.Context(), requestDetails(request))
	ctx, cancel := context.WithTimeout(r.Context(), orderTimeout)
	defer cancel()
	answer, err := do(ctx, request)
	if err != nil {
		writeJSON(w, http.StatusUnprocessableEntity, errorBody{err.Error()})
		return
	}
	writeJSON(w, http.StatusOK, answer)
}

// readOrder decodes the body of r into request, within readTimeout. An unknown field is an error: a newer command may
// request something that this version can't do.
func readOrder(w http.ResponseWriter, r *http.Request, request any, bytesMax int64) error {
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(readTimeout))
	body := json.NewDecoder(http.MaxBytesReader(w, r.Body, bytesMax))
	body.DisallowUnknownFields()
	err := body.Decode(request)
	if err == nil || errors.Is(err, io.EOF) {
		// Clear the deadline. net/http goes on reading to detect that the client has
		// closed the connection, and would cancel the order if that read timed out.
		_ = control.SetReadDeadline(time.Time{})
	}
	return err
}

// needsOperator reports whether clients of the site port need an operator's key for a pattern of the server.
func needsOperator(pattern string) bool {
	if r := routes[pattern]; r != nil && r.betweenGateways {
		return false
	}
	return pattern != "" && !strings.HasPrefix(pattern, "GET ")
}

// Action is an Order without an answer.
type Action[Request any] struct{ order Order[Request, struct{}] }

// action declares an Action.
func action[Request any](r route) Action[Request] {
	return Action[Request]{order[Request, struct{}](r)}
}

// Send is like Order.Send.
func (a Action[Request]) Send(ctx context.Context, c *Client, request Request) error {
	_, err := a.order.Send(ctx, c, request)
	return err
}

// Handle is like Order.Handle.
func (a Action[Request]) Handle(s *Server, do func(context.Context, Request) error) {
	a.order.Handle(s, func(ctx context.Context, r Request) (struct{}, error) { return struct{}{}, do(ctx, r) })
}

// Query is an Order with GET and without a request.
type Query[Answer any] struct{ order Order[struct{}, Answer] }

// query declares a Query.
func query[Answer any](r route) Query[Answer] { return Query[Answer]{order[struct{}, Answer](r)} }

// Send is like Order.Send.
func (q Query[Answer]) Send(ctx context.Context, c *Client) (Answer, error) {
	return call[Answer](ctx, c, q.order.route.pattern, nil)
}

// Handle is like Order.Handle.
func (q Query[Answer]) Handle(s *Server, do func(context.Context) (Answer, error)) {
	q.order.Handle(s, func(ctx context.Context, _ struct{}) (Answer, error) { return do(ctx) })
}

// list is a slice that is [] in JSON if it is nil.
type list[T any] []T

// MarshalJSON implements json.Marshaler.
func (l list[T]) MarshalJSON() ([]byte, error) { return json.Marshal(append([]T{}, l...)) }
