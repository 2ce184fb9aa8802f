package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"
)

// SiteAdmin carries out orders for a site. Every gateway of the site has one. It must allow
// concurrent calls. After a context error the order may or may not have been carried out.
type SiteAdmin interface {
	// Evacuate lets other gateways lead the partitions of the named one. With on false
	// that gateway may lead again.
	Evacuate(ctx context.Context, name string, on bool) error
	// RemoveMember removes a gateway from the site for good. Others get its replicas.
	RemoveMember(ctx context.Context, name string) error
	// Elect makes another gateway the leader of a partition.
	Elect(ctx context.Context, o ElectOrder) (ElectAnswer, error)
	// ApplyStreams gives the site the stream settings of this gateway's configuration
	// file, and returns the names of the streams that changed.
	ApplyStreams(ctx context.Context) ([]string, error)
}

// ElectOrder requests another leader of a partition.
type ElectOrder struct {
	Stream    string `json:"stream"`
	Partition int32  `json:"partition"`
	To        string `json:"to,omitempty"` // name of a gateway; "" for the replica with the most records
	Unclean   bool   `json:"unclean"`      // the leader need not be in sync
	Try       bool   `json:"try"`          // only report the result that the order would have
}

// ElectAnswer is the result of an ElectOrder.
type ElectAnswer struct {
	Leader  string `json:"leader"`
	GivenUp string `json:"given_up"` // text that names the offsets lost by the election; "" if none are
}

// ErrNoSite is returned for an order to a site if the gateway has no site.
var ErrNoSite = errors.New("this gateway is on its own: its configuration has no [site] with a key_file")

const (
	orderBytesMax = 4 << 10
	// orderTimeout is long enough for an election of the controller, which has to
	// get the order.
	orderTimeout = 30 * time.Second
)

// memberOrder is the body of /site/evacuate and /site/remove.
type memberOrder struct {
	Name string `json:"name"`         // of the gateway
	On   bool   `json:"on,omitempty"` // evacuate; false ends an evacuation
}

// invitation is the body of /site/invite, and the response.
type invitation struct {
	Valid time.Duration `json:"valid,omitempty"`
	Code  string        `json:"code,omitempty"` // in the response
}

// applyAnswer is the response to /site/apply.
type applyAnswer struct {
	Streams []string `json:"streams"`
}

// handleOrders adds the paths for clients of the unix socket and of the site port.
func (s *Server) handleOrders(mux *http.ServeMux) {
	s.handleSiteOrders(mux)
	s.handleUserOrders(mux)
	s.handleDeviceOrders(mux)
	s.handleDrainOrders(mux)
	s.handleUpdateOrders(mux)
	s.handleExportAndImport(mux)
	s.handleSettings(mux)
}

func (s *Server) handleSiteOrders(mux *http.ServeMux) {
	ready := func() error {
		if s.Site == nil {
			return ErrNoSite
		}
		return nil
	}
	handleOrder(mux, "POST /site/evacuate", ready, func(ctx context.Context, o *memberOrder) (any, error) {
		return struct{}{}, s.Site.Evacuate(ctx, o.Name, o.On)
	})
	handleOrder(mux, "POST /site/remove", ready, func(ctx context.Context, o *memberOrder) (any, error) {
		return struct{}{}, s.Site.RemoveMember(ctx, o.Name)
	})
	handleOrder(mux, "POST /site/elect", ready, func(ctx context.Context, o *ElectOrder) (any, error) {
		return s.Site.Elect(ctx, *o)
	})
	handleOrder(mux, "POST /site/invite", ready, func(_ context.Context, o *invitation) (any, error) {
		code, err := s.Invite(o.Valid)
		return invitation{Code: code}, err
	})
	handleOrder(mux, "POST /site/apply", ready, func(ctx context.Context, _ *struct{}) (any, error) {
		streams, err := s.Site.ApplyStreams(ctx)
		return applyAnswer{append([]string{}, streams...)}, err // [] in JSON, not null
	})
}

// handleOrder adds a path that takes a T as JSON and answers with JSON: the result of do, or
// an error. ready returns an error if this gateway can't serve the path at all.
func handleOrder[T any](mux *http.ServeMux, pattern string, ready func() error, do func(context.Context, *T) (any, error)) {
	mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(orderTimeout + writeTimeout))
		o := new(T)
		if err := readOrder(w, r, o); err != nil && r.Method == http.MethodPost {
			writeJSON(w, http.StatusBadRequest, errorBody{fmt.Sprintf("bad order: %v", err)})
			return
		}
		if err := ready(); err != nil {
			writeJSON(w, http.StatusConflict, errorBody{err.Error()})
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), orderTimeout)
		defer cancel()
		result, err := do(ctx, o)
		if err != nil {
			writeJSON(w, http.StatusUnprocessableEntity, errorBody{err.Error()})
			return
		}
		writeJSON(w, http.StatusOK, result)
	})
}

// readOrder decodes the body of r into o, within readTimeout and orderBytesMax. An unknown
// field is an error: a newer command may request something that this version can't do.
func readOrder(w http.ResponseWriter, r *http.Request, o any) error {
	control, limit := http.NewResponseController(w), int64(orderBytesMax)
	if large, ok := o.(interface{ bytesMax() int64 }); ok {
		limit = large.bytesMax()
	}
	_ = control.SetReadDeadline(time.Now().Add(readTimeout))
	body := json.NewDecoder(http.MaxBytesReader(w, r.Body, limit))
	body.DisallowUnknownFields()
	err := body.Decode(o)
	if err == nil || errors.Is(err, io.EOF) {
		// Clear the deadline. net/http goes on reading to detect that the client has
		// closed the connection, and would cancel the order if that read timed out.
		_ = control.SetReadDeadline(time.Time{})
	}
	return err
}

// Evacuate lets other gateways lead the partitions of the named one. With on false that
// gateway may lead again.
func (c *Client) Evacuate(ctx context.Context, name string, on bool) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/site/evacuate", memberOrder{name, on})
	return err
}

// RemoveMember removes a gateway from the site for good.
func (c *Client) RemoveMember(ctx context.Context, name string) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/site/remove", memberOrder{Name: name})
	return err
}

// Invite opens an invitation to the site, and returns its code: see package invite.
func (c *Client) Invite(ctx context.Context, valid time.Duration) (code string, err error) {
	a, err := call[invitation](ctx, c, http.MethodPost, "/site/invite", invitation{Valid: valid})
	return a.Code, err
}

// Elect makes another gateway the leader of a partition. With o.Try it only returns the
// expected result.
func (c *Client) Elect(ctx context.Context, o ElectOrder) (ElectAnswer, error) {
	return call[ElectAnswer](ctx, c, http.MethodPost, "/site/elect", o)
}

// ApplyStreams gives the site the stream settings of the gateway's configuration file, and
// returns the names of the streams that changed.
func (c *Client) ApplyStreams(ctx context.Context) ([]string, error) {
	a, err := call[applyAnswer](ctx, c, http.MethodPost, "/site/apply", struct{}{})
	return a.Streams, err
}
