package api

import (
	"context"
	"encoding/json"
	"iter"
	"maps"
	"reflect"
)

// Route describes how an admin request is served. Every route is available on both the unix socket and the
// site port.
type Route struct {
	Pattern string // method and path, which starts with BasePath; a GET changes nothing and needs no operator key
	// Unsupported is the error returned by a gateway that has no handler for the request. If it is nil, the
	// gateway responds with 404.
	Unsupported     error
	BetweenGateways bool  // the site key suffices on the site port; otherwise an operator key is also required
	FromWebUI       bool  // the web UI may send it over TCP
	MaxBytes        int64 // request size limit; 0 means DefaultMaxRequestBytes
	ReadOnly        bool  // it changes nothing, so a failure leaves no doubt
	Unaudited       bool  // it is read-only, and returns no records or secrets

	// Request and Response are the types of the JSON values. They are nil for routes that stream their data
	// instead, such as ReplayRoute.
	Request, Response reflect.Type
}

// DefaultMaxRequestBytes limits the size of a JSON request, unless its Route sets a different limit.
const DefaultMaxRequestBytes = 4 << 10

// routes maps patterns to routes. It is fully populated during package initialization.
var routes = map[string]*Route{}

// Routes yields the pattern and the route of each admin request, in no particular order. Callers must not
// change the routes.
func Routes() iter.Seq2[string, *Route] { return maps.All(routes) }

// RouteFor returns the route with the given pattern, or nil if there is none.
func RouteFor(pattern string) *Route { return routes[pattern] }

// declare adds a route. It is called directly only for routes that do not exchange JSON.
func declare(r Route) *Route {
	routes[r.Pattern] = &r
	return &r
}

// Handler executes an admin request. request has the type Route.Request, and response is sent as JSON.
type Handler func(ctx context.Context, request any) (response any, err error)

// Registry accepts handlers for admin requests. admin.Server implements it.
type Registry interface {
	// Register sets the handler of a route. [Endpoint.Handle] is the type-safe way to call it.
	Register(*Route, Handler)
}

// Endpoint is one kind of admin request, and provides both its client and its server side. Request and
// Response are encoded as JSON.
type Endpoint[Request, Response any] struct{ route *Route }

// endpoint declares an Endpoint.
func endpoint[Request, Response any](r Route) Endpoint[Request, Response] {
	r.Request = reflect.TypeFor[Request]()
	r.Response = reflect.TypeFor[Response]()
	return Endpoint[Request, Response]{declare(r)}
}

// Send sends the request to the client's gateway. A gateway that does not serve this kind of request returns
// the code and text of Route.Unsupported. See [Client] for the other errors.
func (e Endpoint[Request, Response]) Send(ctx context.Context, c *Client, request Request) (Response, error) {
	return call[Response](ctx, c, e.route.Pattern, &request)
}

// Handle registers do as the endpoint's handler in s. It must be called before s starts serving, and do must
// be safe for concurrent use.
func (e Endpoint[Request, Response]) Handle(s Registry, do func(context.Context, Request) (Response, error)) {
	s.Register(e.route, func(ctx context.Context, request any) (any, error) { return do(ctx, request.(Request)) })
}

// Action is an Endpoint with an empty response.
type Action[Request any] struct{ endpoint Endpoint[Request, struct{}] }

// action declares an Action.
func action[Request any](r Route) Action[Request] {
	return Action[Request]{endpoint[Request, struct{}](r)}
}

// Send is like [Endpoint.Send].
func (a Action[Request]) Send(ctx context.Context, c *Client, request Request) error {
	_, err := a.endpoint.Send(ctx, c, request)
	return err
}

// Handle is like [Endpoint.Handle].
func (a Action[Request]) Handle(s Registry, do func(context.Context, Request) error) {
	a.endpoint.Handle(s, func(ctx context.Context, r Request) (struct{}, error) { return struct{}{}, do(ctx, r) })
}

// Query is an Endpoint that uses GET and has no request body.
type Query[Response any] struct{ endpoint Endpoint[struct{}, Response] }

// query declares a Query.
func query[Response any](r Route) Query[Response] {
	r.ReadOnly = true
	r.Unaudited = true
	return Query[Response]{endpoint[struct{}, Response](r)}
}

// Send is like [Endpoint.Send].
func (q Query[Response]) Send(ctx context.Context, c *Client) (Response, error) {
	return call[Response](ctx, c, q.endpoint.route.Pattern, nil)
}

// Handle is like [Endpoint.Handle].
func (q Query[Response]) Handle(s Registry, do func(context.Context) (Response, error)) {
	q.endpoint.Handle(s, func(ctx context.Context, _ struct{}) (Response, error) { return do(ctx) })
}

// list is a slice that is encoded as [] rather than null when it is nil.
type list[T any] []T

// MarshalJSON implements json.Marshaler.
func (l list[T]) MarshalJSON() ([]byte, error) { return json.Marshal(append([]T{}, l...)) }
