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

// Overrides names the other gateways of a site at which a password file overrides a user.
type Overrides struct {
	Files   map[string]LoginFile `json:"files"`   // by gateway
	Unknown []string             `json:"unknown"` // gateways that have not answered, sorted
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
	if s.Overrides != nil {
		handleOrder(mux, "GET /site/overrides", ready, func(ctx context.Context, q *loginsQuery) (any, error) {
			return s.Overrides(ctx, q.User), nil
		})
	}
	if s.Logins != nil {
		handleOrder(mux, "GET /logins", func() error { return nil }, func(_ context.Context, q *loginsQuery) (any, error) {
			return s.Logins(q.User), nil
		})
	}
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

// Logins has a gateway's password file, its listeners that need no password, and the access rules of one user.
type Logins struct {
	IsSite       bool      `json:"is_site"`
	PasswordFile LoginFile `json:"password_file"`
	FileUsers    []string  `json:"file_users"`  // sorted
	Anonymous    []string  `json:"anonymous"`   // addresses of listeners that need no user
	Certificate  []string  `json:"certificate"` // addresses of listeners that take client certificates
	OnNetwork    bool      `json:"on_network"`  // a listener takes passwords from other machines
	ACLFile      LoginFile `json:"acl_file"`
	Rules        []string  `json:"rules"`         // see access.File.RulesOf
	HasOwnRules  bool      `json:"has_own_rules"` // not only patterns
}

// LoginFile is a password file or a file of access rules.
type LoginFile struct {
	Path       string `json:"path"`        // "" if the gateway has none
	InSettings bool   `json:"in_settings"` // it is a copy that the gateway has made from the site's settings
	Problem    string `json:"problem"`     // "" if all of it can be read
}

// SetProblem sets Problem to the text of err, if that is not nil.
func (f *LoginFile) SetProblem(err error) {
	if err != nil {
		f.Problem = err.Error()
	}
}

// loginsQuery is the body of /logins and /site/overrides.
type loginsQuery struct {
	User string `json:"user"`
}

// Logins returns the gateway's logins, with the access rules of user.
func (c *Client) Logins(ctx context.Context, user string) (*Logins, error) {
	return call[*Logins](ctx, c, http.MethodGet, "/logins", loginsQuery{user})
}

// Overrides returns the other gateways of the site that have user in their password file.
func (c *Client) Overrides(ctx context.Context, user string) (*Overrides, error) {
	return call[*Overrides](ctx, c, http.MethodGet, "/site/overrides", loginsQuery{user})
}
