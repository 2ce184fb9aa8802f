package admin

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"cistern/agent/admin/basicauth"
	"cistern/agent/api"
	"cistern/bridge/auth"
	"cistern/bridge/auth/acl"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

// WebAccess decides what the users of the web UI may see and do. It mirrors MQTT's rules, because the web UI
// is on by default, and any process on the host can reach it. The zero value allows everything.
type WebAccess struct {
	// Admits reports whether the gateway admits clients. If not, its users and ACLs may be missing or
	// outdated, so only the health is visible. It may be nil.
	Admits func() bool
	// Users can log in on a loopback address without HTTPS. With HTTPS, Server.Auth checks them. It may be
	// nil.
	Users *basicauth.Users
	// LoginRequired hides messages, devices and actions from clients that have not logged in.
	LoginRequired bool
	// ACLs returns the current ACLs, and may be nil. They restrict the topics that a user may read to those that at least one of them allows, or all of them
	// if NeedsAllACLs is set. Those that leave the user unrestricted don't count. Without any, there is no restriction,
	// but nobody may act on a network address.
	ACLs         func() []*acl.File
	NeedsAllACLs bool
}

// viewer is the client of a request to the web UI. It implements api.Viewer.
type viewer struct {
	user       string
	rejection  error              // why it may not see any messages; nil if it may
	acls       func() []*acl.File // see WebAccess.ACLs
	cached     atomic.Pointer[viewerPermissions]
	needsAll   bool // see WebAccess.NeedsAllACLs
	lacksGrant bool // it uses a network address or has its own topics, and no ACL grants all topics to its user by name
}

// viewerPermissions holds a viewer's permissions in each of the ACLs.
type viewerPermissions struct {
	acls []*acl.File
	all  []auth.Permissions
}

// permissions returns those in the current ACLs, which can be replaced while a response is streamed.
func (v *viewer) permissions() *viewerPermissions {
	var acls []*acl.File
	if v.acls != nil {
		acls = v.acls()
	}
	p := v.cached.Load()
	if p == nil || !slices.Equal(p.acls, acls) {
		p = &viewerPermissions{acls: acls}
		for _, file := range acls {
			p.all = append(p.all, file.Permissions(v.user, ""))
		}
		v.cached.Store(p)
	}
	return p
}

// MayReceive implements api.Viewer.
func (v *viewer) MayReceive(topic string) bool {
	if strings.HasPrefix(topic, metadata.ReceiptsStream+"/") { // a receipt's key; its value can name any topic and device
		return v.maySeeDevices()
	}
	return v.allows(func(p auth.Permissions) bool { return p.MayReceive(topic) })
}

// maySeeDevices reports whether the viewer may see client IDs, user names and the topics that they use.
func (v *viewer) maySeeDevices() bool {
	return v.allows(func(p auth.Permissions) bool { return p.MayReceiveAll("#") })
}

// mayAct reports whether the viewer may send admin requests. A sensor's password must not be enough for that.
func (v *viewer) mayAct() bool {
	return !v.lacksGrant && v.maySeeDevices() && v.allows(func(p auth.Permissions) bool { return p.MayPublishAll("#") })
}

func (v *viewer) allows(check func(auth.Permissions) bool) bool {
	if v.rejection != nil {
		return false
	}
	isAllowed, isDenied := false, false
	for _, p := range v.permissions().all {
		switch {
		case p.IsUnrestricted():
		case check(p):
			isAllowed = true
		default:
			isDenied = true
		}
	}
	return !isDenied || (isAllowed && !v.needsAll)
}

// viewerKey is the context key for a *viewer.
type viewerKey struct{}

// viewerOf returns the viewer of a request, or nil if it came through the unix socket or the site port.
func viewerOf(r *http.Request) *viewer {
	v, _ := r.Context().Value(viewerKey{}).(*viewer)
	return v
}

// withViewer returns r with a viewer for identify to fill in, unless it has one.
func withViewer(r *http.Request) *http.Request {
	if viewerOf(r) != nil {
		return r
	}
	return r.WithContext(context.WithValue(r.Context(), viewerKey{}, new(viewer)))
}

// hidesDevices reports whether the response to a request must not name devices.
func hidesDevices(r *http.Request) bool {
	v := viewerOf(r)
	return v != nil && !v.maySeeDevices()
}

var errNotAdmitting = fault.Unavailable.Errorf("this gateway admits no clients until it runs the site config: see `cistern status`")

// identify adds the viewer to the context of each request. It rejects none, because the health of the site is
// visible without a login.
func (s *Server) identify(clients audience, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = withViewer(r)
		v := viewerOf(r)
		ctx := r.Context()
		v.needsAll = s.Web.NeedsAllACLs
		_, _, hasCredentials := r.BasicAuth()
		switch {
		case s.Web.Admits != nil && !s.Web.Admits():
			v.rejection = errNotAdmitting
		case clients == authenticated:
			v.user, _, _ = r.BasicAuth() // Server.Auth has checked them
		case hasCredentials && s.Web.Users != nil:
			var whileValid context.Context
			if v.user, whileValid, v.rejection = s.Web.Users.Check(r); v.rejection == nil {
				ctx = whileValid
			}
		case s.Web.LoginRequired:
			v.rejection = basicauth.ErrNoCredentials
		}
		v.acls = s.Web.ACLs
		v.cached.Store(nil)
		acls := v.permissions().acls
		// Devices' passwords often cross the network in clear text, so what all users may do is not enough there. The
		// listener's address decides, not the client's, which a proxy or a tunnel turns into a loopback address.
		isOnNetwork := clients == authenticated && !admission.IsLoopback(s.HTTP)
		hasTopics := slices.ContainsFunc(acls, func(file *acl.File) bool { return file.HasTopics(v.user) })
		if isOnNetwork || hasTopics { // an application that needs all topics is no operator
			v.lacksGrant = !slices.ContainsFunc(acls, func(file *acl.File) bool { return file.GrantsAll(v.user) })
		}
		h.ServeHTTP(w, r.WithContext(ctx))
	})
}

// privilege is something that a viewer needs for a path.
type privilege struct {
	isGranted func(*viewer) bool
	denial    string // the error if the viewer has logged in, or does not have to
}

var (
	readMessages = privilege{isGranted: func(v *viewer) bool { return v.rejection == nil }} // the ACL applies to each topic
	seeDevices   = privilege{(*viewer).maySeeDevices, "only a user whom the ACL allows to read all topics (topic read #) may see this"}
	act          = privilege{(*viewer).mayAct, "only a user with `topic readwrite #` under its own name in the ACL (acl_file), and no deny rule, may do this"}
)

// require returns a handler that passes only the viewers with the privilege on to h.
func (p privilege) require(h http.Handler) guarded { return guarded{p, h} }

// guarded is a handler that needs a privilege.
type guarded struct {
	privilege
	next http.Handler
}

// ServeHTTP implements http.Handler. A 401 has no WWW-Authenticate header, which would make the browser show
// its own login dialog instead of the web UI's.
func (g guarded) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch v, site := viewerOf(r), r.Header.Get("Sec-Fetch-Site"); {
	case site == "cross-site" || site == "same-site": // another page can't read the response, but could keep the gateway busy
		denyCrossOrigin(w, r)
	case v == nil || g.isGranted(v):
		g.next.ServeHTTP(w, r)
	case v.rejection != nil:
		api.WriteError(w, r, v.rejection)
	default:
		api.WriteError(w, r, fault.Forbidden.Errorf("%s", g.denial))
	}
}

func denyCrossOrigin(w http.ResponseWriter, r *http.Request) {
	api.WriteError(w, r, fault.Forbidden.Errorf("this request came from another website"))
}

// viewerResponse describes what a user of the web UI may see and do.
type viewerResponse struct {
	User         string `json:"user"`           // "" without a login
	HasLoginForm bool   `json:"has_login_form"` // false if the browser has asked for the password
	Messages     bool   `json:"messages"`       // may read the messages that the ACL allows
	Devices      bool   `json:"devices"`        // may see client IDs and user names
	Actions      bool   `json:"actions"`        // may pause and resume the drain
}

// describeViewer tells the web UI what to offer. It rejects wrong credentials, so it also serves to log in.
func describeViewer(clients audience) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		v := viewerOf(r)
		if v.rejection != nil && !errors.Is(v.rejection, basicauth.ErrNoCredentials) {
			api.WriteError(w, r, v.rejection)
			return
		}
		writeJSON(w, http.StatusOK, viewerResponse{v.user, clients == loopback, v.rejection == nil, v.maySeeDevices(), v.mayAct()})
	}
}
