package api

import "sync"

// Reply is the answer of another gateway.
type Reply[T any] struct {
	Gateway  string
	Response T
	Err      error
}

// Gateways are the other gateways of a site.
type Gateways interface {
	// Client returns a client for the site port of a gateway, or an error if that is not in touch.
	Client(name string) (*Client, error)
}

// GatewaysFunc is a function that implements Gateways.
type GatewaysFunc func(name string) (*Client, error)

// Client calls f.
func (f GatewaysFunc) Client(name string) (*Client, error) { return f(name) }

// Ask sends a request to several gateways of a site at the same time. The replies have the order of names.
func Ask[T any](site Gateways, names []string, request func(*Client) (T, error)) []Reply[T] {
	all := make([]Reply[T], len(names))
	var asking sync.WaitGroup
	for i, name := range names {
		asking.Go(func() {
			c, err := site.Client(name)
			if err == nil {
				all[i].Response, err = request(c)
			}
			all[i].Gateway, all[i].Err = name, err
		})
	}
	asking.Wait()
	return all
}
