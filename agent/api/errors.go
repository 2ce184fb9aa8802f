package api

import (
	"encoding/json"
	"net/http"

	"cistern/gossip/base/fault"
)

// ProblemDetails describes why a request has failed, in the format of RFC 9457.
type ProblemDetails struct {
	Type   string     `json:"type"`   // "urn:cistern:error:" followed by the code
	Title  string     `json:"title"`  // the name of the HTTP status
	Status int        `json:"status"` // the HTTP status for the code
	Detail string     `json:"detail"` // for people; it may change in any release
	Code   fault.Code `json:"code"`
}

func (p *ProblemDetails) Error() string { return p.Detail }

func (p *ProblemDetails) Unwrap() error { return p.Code }

// ErrorLine is the last line of a tail that fails after it has started.
type ErrorLine struct {
	Error *ProblemDetails `json:"error"`
}

var httpStatus = map[fault.Code]int{
	fault.Invalid:          http.StatusBadRequest,
	fault.Unauthenticated:  http.StatusUnauthorized,
	fault.Forbidden:        http.StatusForbidden,
	fault.NotFound:         http.StatusNotFound,
	fault.MethodNotAllowed: http.StatusMethodNotAllowed,
	fault.Conflict:         http.StatusConflict,
	fault.NoSite:           http.StatusConflict,
	fault.NoUplink:         http.StatusConflict,
	fault.Throttled:        http.StatusTooManyRequests,
	fault.Internal:         http.StatusInternalServerError,
	fault.OutcomeUnknown:   http.StatusInternalServerError,
	fault.Unavailable:      http.StatusServiceUnavailable,
}

// DescribeError describes the error with which r has failed. An error without a known code becomes
// fault.OutcomeUnknown, or fault.Internal if r can't change anything.
func DescribeError(r *http.Request, err error) *ProblemDetails {
	code := fault.CodeOf(err)
	if httpStatus[code] == 0 {
		code = unclassified(r.Method + " " + r.URL.Path)
	}
	status := httpStatus[code]
	return &ProblemDetails{Type: "urn:cistern:error:" + string(code), Title: http.StatusText(status), Status: status, Detail: err.Error(), Code: code}
}

// unclassified returns the code for an unexplained failure of a request with the given method and path.
func unclassified(pattern string) fault.Code {
	if route := routes[pattern]; route == nil || route.ReadOnly {
		return fault.Internal
	}
	return fault.OutcomeUnknown
}

// WriteError responds to r with the result of [DescribeError].
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	p := DescribeError(r, err)
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p) // fails only if the client has disconnected
}

// NotFound responds to a request for a path that the server does not have, or not at the address that the request
// came to.
func NotFound(w http.ResponseWriter, r *http.Request) {
	WriteError(w, r, fault.NotFound.Errorf("this address does not serve %s %.200s. The admin API is under %s: see docs/reference/admin-api.md", r.Method, r.URL.Path, BasePath))
}
