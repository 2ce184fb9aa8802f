package status

// Orders for the users that can connect to a gateway.
var (
	// PutUser adds, changes or removes a user of the site. Such a user can connect to all its gateways.
	PutUser = action[UserOrder](route{pattern: "POST /site/user", unavailable: ErrNoSite})
	// GetUsers returns the users of the site.
	GetUsers = query[*SiteUsers](route{pattern: "GET /site/users", unavailable: ErrNoSite})
	// GetOverrides returns the other gateways of the site that have a user in their password file.
	GetOverrides = order[UserQuery, *Overrides](route{pattern: "GET /site/overrides"})
	// GetLogins returns the gateway's logins, with the access rules of a user.
	GetLogins = order[UserQuery, *Logins](route{pattern: "GET /logins"})
)

// UserOrder is the request of PutUser.
type UserOrder struct {
	Name string `json:"name"`
	// Hash has the format of a password file, or is "" to remove the user. On a site with operators it has to be signed:
	// see operator.Key.Seal.
	Hash string `json:"hash,omitempty"`
}

// UserQuery is the request of GetLogins and GetOverrides.
type UserQuery struct {
	User string `json:"user"`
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
	Value  string `json:"value"`  // see UserOrder.Hash
	Counts bool   `json:"counts"` // false if the gateway ignores it, since it has no valid signature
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
