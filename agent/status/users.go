package status

import (
	"context"
	"net/http"
)

// UserAdmin manages the MQTT users of a site, which can connect to all its gateways. It must allow
// concurrent calls.
type UserAdmin interface {
	// PutUser adds a user, or changes its password. The value is a hash with the format of a password file,
	// or "" to remove the user. On a site with operators it has to be signed: see operator.Key.Seal.
	PutUser(ctx context.Context, name, value string) error
	Users(ctx context.Context) (*SiteUsers, error)
}

// SiteUsers are the users of a site.
type SiteUsers struct {
	Site   string     `json:"site"`   // name, for signatures
	Signed bool       `json:"signed"` // users need an operator's signature
	SCRAM  bool       `json:"scram"`  // always true: hashes may have keys for SCRAM
	Users  []SiteUser `json:"users"`  // sorted
}

// SiteUser is one user of a site. Removed ones may still be in the list.
type SiteUser struct {
	Name   string `json:"name"`
	Value  string `json:"value"`  // see UserAdmin.PutUser
	Counts bool   `json:"counts"` // false if the gateway ignores it, since it has no valid signature
}

// userOrder adds, changes or removes a user.
type userOrder struct {
	Name string `json:"name"`
	Hash string `json:"hash,omitempty"` // see UserAdmin.PutUser
}

func (s *Server) handleUserOrders(mux *http.ServeMux) {
	ready := func() error {
		if s.Users == nil {
			return ErrNoSite
		}
		return nil
	}
	handleOrder(mux, "POST /site/user", ready, func(ctx context.Context, o *userOrder) (any, error) {
		return struct{}{}, s.Users.PutUser(ctx, o.Name, o.Hash)
	})
	handleOrder(mux, "GET /site/users", ready, func(ctx context.Context, _ *struct{}) (any, error) {
		return s.Users.Users(ctx)
	})
}

// PutUser adds, changes or removes a user of the site: see UserAdmin.
func (c *Client) PutUser(ctx context.Context, name, value string) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/site/user", userOrder{name, value})
	return err
}

// Users returns the users of the site.
func (c *Client) Users(ctx context.Context) (*SiteUsers, error) {
	return call[*SiteUsers](ctx, c, http.MethodGet, "/site/users", nil)
}
