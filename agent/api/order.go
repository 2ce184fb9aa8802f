package api

import (
	"context"
	"encoding/json"
	"iter"
	"maps"
)

// Route says how an admin request is served. The unix socket and the site port serve all of them.
type Route struct {
	Pattern string // method and path. With GET the request changes nothing, and needs no operator's key
	// Unavailable is the error of a gateway that has no handler for the request. With nil the gateway responds with 404.
	Unavailable     error
	BetweenGateways bool  // the site's key is enough at the site port; otherwise an operator's key is needed as well
	FromWebUI       bool  // the web UI may send it, through the TCP address
	MaxBytes        int64 // of the request; 0 means DefaultMaxRequestBytes
	Audit           Auditing

	// Decode returns the request, which read has to decode into its argument. It also returns the request after an error.
	// Decode is nil for the routes that stream their data instead of exchanging one JSON value, such as ExportRoute.
	Decode func(read func(into any) error) (request any, err error)
}

// DefaultMaxRequestBytes limits the JSON of a request, unless its Route has another limit.
const DefaultMaxRequestBytes = 4 << 10

// Auditing says how the requests of a Route get into the audit log.
type Auditing int

// Values of Route.Audit.
const (
	AuditByMethod Auditing = iota // each POST is recorded, so a new admin request is audited by default; a GET changes nothing
	AuditNever                    // a POST that changes nothing, and returns no data
	AuditAsExport                 // a GET that returns data
	AuditInParts                  // one action takes many requests; the log has one for each minute
)

// routes has all admin requests by their patterns. It is complete when the package is initialized.
var routes = map[string]*Route{}

// Routes yields the pattern and the route of each admin request, in no particular order. Callers must not change the routes.
func Routes() iter.Seq2[string, *Route] { return maps.All(routes) }

// RouteOf returns the route with a pattern, or nil if no admin request has it.
func RouteOf(pattern string) *Route { return routes[pattern] }

// declare adds a route. Only requests that are not JSON call it directly.
func declare(r Route) *Route {
	routes[r.Pattern] = &r
	return &r
}

// Handler carries out an admin request. request is a result of Route.Decode, and response is sent as JSON.
type Handler func(ctx context.Context, request any) (response any, err error)

// Registry takes the handlers of admin requests. admin.Server implements it.
type Registry interface {
	// Register sets the handler of a route. [Order.Handle] is the type-safe way to call it.
	Register(*Route, Handler)
}

// Order is one kind of request to a gateway, with both its sides. Request and Answer travel as JSON.
type Order[Request, Response any] struct{ route *Route }

// order declares an Order.
func order[Request, Response any](r Route) Order[Request, Response] {
	r.Decode = func(read func(any) error) (any, error) {
		var request Request
		err := read(&request)
		return request, err
	}
	return Order[Request, Response]{declare(r)}
}

// Send gives the order to the client's gateway. After a context error it may or may not have been carried out. A gateway
// that can't take this kind of request returns Route.Unavailable: [ErrNoSite], [ErrNoUplink] or [ErrNoPackage]. See [Client] for the rest.
func (o Order[Request, Response]) Send(ctx context.Context, c *Client, request Request) (Response, error) {
	return call[Response](ctx, c, o.route.Pattern, &request)
}

// Handle lets do carry out the requests that s gets. It must be called before s serves. do must allow concurrent calls.
func (o Order[Request, Response]) Handle(s Registry, do func(context.Context, Request) (Response, error)) {
	s.Register(o.route, func(ctx context.Context, request any) (any, error) { return do(ctx, request.(Request)) })
}

// Action is an Order without an answer.
type Action[Request any] struct{ order Order[Request, struct{}] }

// action declares an Action.
func action[Request any](r Route) Action[Request] {
	return Action[Request]{order[Request, struct{}](r)}
}

// Send is like Order.Send.
func (a Action[Request]) Send(ctx context.Context, c *Client, request Request) error {
	_, err := a.order.Send(ctx, c, request)
	return err
}

// Handle is like Order.Handle.
func (a Action[Request]) Handle(s Registry, do func(context.Context, Request) error) {
	a.order.Handle(s, func(ctx context.Context, r Request) (struct{}, error) { return struct{}{}, do(ctx, r) })
}

// Query is an Order with GET and without a request.
type Query[Response any] struct{ order Order[struct{}, Response] }

// query declares a Query.
func query[Response any](r Route) Query[Response] {
	return Query[Response]{order[struct{}, Response](r)}
}

// Send is like Order.Send.
func (q Query[Response]) Send(ctx context.Context, c *Client) (Response, error) {
	return call[Response](ctx, c, q.order.route.Pattern, nil)
}

// Handle is like Order.Handle.
func (q Query[Response]) Handle(s Registry, do func(context.Context) (Response, error)) {
	q.order.Handle(s, func(ctx context.Context, _ struct{}) (Response, error) { return do(ctx) })
}

// list is a slice that is [] in JSON if it is nil.
type list[T any] []T

// MarshalJSON implements json.Marshaler.
func (l list[T]) MarshalJSON() ([]byte, error) { return json.Marshal(append([]T{}, l...)) }
