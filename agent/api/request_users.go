package api

import (
	"cistern/bridge/auth/userlist"
)

// Admin requests for the user store: see package users.
var (
	// PutUsers adds, changes or removes users on all gateways in the site.
	PutUsers = action[UserChanges](Route{Pattern: "POST /api/v1/users", MaxBytes: MaxUserChanges * (4 << 10)})
	// GetUsers returns the users without their hashes.
	GetUsers = query[*userlist.List](Route{Pattern: "GET /api/v1/users"})
	// ExportUsers returns the users with their hashes.
	ExportUsers = endpoint[struct{}, *userlist.List](Route{Pattern: "POST /api/v1/users/export", ReadOnly: true})
	// GetAuthInfo returns the gateway's listeners that need no password, and the ACL rules of a user.
	GetAuthInfo = endpoint[UserQuery, *AuthInfo](Route{Pattern: "POST /api/v1/auth", BetweenGateways: true, ReadOnly: true, Unaudited: true})
)

// UserChanges is the request of PutUsers.
type UserChanges []userlist.Change

// MaxUserChanges is the number of changes that fit into one request, and that a small board can verify in time.
const MaxUserChanges = 256

// UserQuery is the request of GetAuthInfo.
type UserQuery struct {
	User string `json:"user"`
}

// AuthInfo describes how clients can authenticate to a gateway, and lists the ACL rules for one user.
type AuthInfo struct {
	Anonymous   []string `json:"anonymous"`   // addresses of listeners that need no user
	Certificate []string `json:"certificate"` // addresses of listeners that accept client certificates
	OnNetwork   bool     `json:"on_network"`  // a listener accepts passwords from other hosts

	Broker Broker `json:"broker"`

	ACLFile     string   `json:"acl_file"`      // "" if the gateway has none
	IsSiteACL   bool     `json:"is_site_acl"`   // ACLFile is the gateway's copy of a file in the site config
	ACLProblem  string   `json:"acl_problem"`   // "" if the whole file can be read
	Rules       []string `json:"rules"`         // see acl.File.RulesFor
	HasOwnRules bool     `json:"has_own_rules"` // the user has rules other than patterns
}

// Broker says where devices on the network connect with a password. Its fields are "" if there is no such listener.
type Broker struct {
	Host      string `json:"host"`       // the site's host name if it has one, which outlasts a gateway
	VIP       string `json:"virtual_ip"` // for devices that can't look Host up
	TLSPort   string `json:"tls_port"`
	PlainPort string `json:"plain_port"`
}
