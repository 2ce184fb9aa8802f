package admin

import (
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

// queryParameters lists the query parameters of the operations that have any, by pattern. TestOpenAPIDoc
// compares them with their descriptions.
var queryParameters = map[string][]string{
	"GET /api/v1/status":          {"gateway"},
	"GET /api/v1/devices":         {"filter", "client", "values", "site", "gateway"},
	"GET /api/v1/tail":            {"filter", "stream", "from", "since", "until", "last", "limit", "follow", "format"},
	"GET /api/v1/config/layers":   {"gateway"},
	"GET /api/v1/topics":          {"search", "depth", "expand", "collapse"},
	"GET /api/v1/topics/messages": {"topic", "since", "until", "after", "before"},
	"GET /api/v1/fleet":           {"site", "rows", "filter"},
	"GET /api/v1/fleet/history":   {"site"},
}

// listParameters are the query parameters that may be repeated.
var listParameters = []string{"expand", "collapse"}

// isVersioned reports whether a pattern is part of the versioned API. The other paths follow the conventions
// of the tools that request them.
func isVersioned(pattern string) bool { return strings.Contains(pattern, " /api/") }

// requireKnownParameters rejects a request whose query can't be parsed, or has an unknown or repeated
// parameter. net/http would drop such a parameter, and a tail with a mistyped filter would return every record.
func requireKnownParameters(pattern string, next http.Handler) http.Handler {
	known := queryParameters[pattern]
	accepted := "has no query parameters"
	if len(known) > 0 {
		accepted = "accepts " + strings.Join(known, ", ")
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		query, err := url.ParseQuery(r.URL.RawQuery)
		if err != nil {
			api.WriteError(w, r, fault.Invalid.Errorf("bad query: %v; percent-encode the values", err))
			return
		}
		for _, name := range slices.Sorted(maps.Keys(query)) {
			if !slices.Contains(known, name) {
				api.WriteError(w, r, fault.Invalid.Errorf("bad query: unknown parameter %q; this operation %s", name, accepted))
				return
			}
			if len(query[name]) > 1 && !slices.Contains(listParameters, name) {
				api.WriteError(w, r, fault.Invalid.Errorf("bad query: parameter %q may be given only once", name))
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}
