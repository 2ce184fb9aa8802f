package api

import "sync"

// Reply is one gateway's response to a request sent by [Ask].
type Reply[T any] struct {
	Gateway  string
	Response T
	Err      error
}

// Gateways provides clients for the other gateways in a site.
type Gateways interface {
	// Client returns a client for a gateway's site port, or an error if the gateway is unreachable.
	Client(name string) (*Client, error)
}

// GatewaysFunc is a function that implements Gateways.
type GatewaysFunc func(name string) (*Client, error)

// Client calls f.
func (f GatewaysFunc) Client(name string) (*Client, error) { return f(name) }

// Ask sends a request to several gateways of a site concurrently. The replies are in the same order as names.
func Ask[T any](site Gateways, names []string, request func(*Client) (T, error)) []Reply[T] {
	all := make([]Reply[T], len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() {
			c, err := site.Client(name)
			if err == nil {
				all[i].Response, err = request(c)
			}
			all[i].Gateway = name
			all[i].Err = err
		})
	}
	wg.Wait()
	return all
}
