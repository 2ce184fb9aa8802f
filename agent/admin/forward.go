package admin

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

const maxForwards = 8 // concurrent forwarded requests; further ones wait

// forwardTimeout is how long to wait for another gateway's response. Tests change it.
var forwardTimeout = 5 * time.Second

// forward wraps the handler of a path that every gateway of a site serves. A request with the parameter
// gateway=NAME is proxied to that gateway's site port. The parameter is removed first, so the request is not
// forwarded a second time.
func (s *Server) forward(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q := r.URL.Query()
		name := q.Get("gateway")
		if name == "" || s.Gateway == nil {
			h(w, r)
			return
		}
		to, err := s.Gateway(name)
		switch {
		case to == nil && err == nil:
			h(w, r)
		case err != nil:
			api.WriteError(w, r, err)
		default:
			q.Del("gateway")
			if err := s.copyResponse(w, r, to, r.URL.Path+"?"+q.Encode()); err != nil {
				api.WriteError(w, r, fmt.Errorf("%s: %w", name, err))
			}
		}
	}
}

// copyResponse copies another gateway's response to w. If it returns an error, nothing has been written.
func (s *Server) copyResponse(w http.ResponseWriter, r *http.Request, from *api.Client, path string) error {
	claim, ctx := claimFor(w, r)
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	lease, err := s.forwards.Acquire(ctx, claim.Principal, 1, claim.Evict)
	if err != nil {
		return fault.Unavailable.Errorf("too many requests are being forwarded")
	}
	defer lease.Release()
	if hidesDevices(r) { // the status is the only forwarded path that such a viewer may request
		d, err := from.Status(ctx)
		if err != nil {
			return orEvicted(ctx, err)
		}
		writeJSON(w, http.StatusOK, d.WithoutDevices())
		return nil
	}
	body, err := from.Get(ctx, path)
	if err != nil {
		return orEvicted(ctx, err)
	}
	defer body.Close()
	w.Header().Set("Content-Type", "application/json")
	_, _ = io.Copy(w, io.LimitReader(body, api.MaxResponseBytes)) // fails only if either side has disconnected
	return nil
}
