package api

import "time"

// BasePath starts every path of the admin API. docs/reference/admin-api.md says which changes need a new
// version.
const BasePath = "/api/v1/"

// SudoHeader carries the name of the user who ran a command with sudo. The client supplies it, and the
// gateway can't verify it.
const SudoHeader = "Cistern-Sudo-User"

// HealthResponse is the result of a health check.
type HealthResponse struct {
	Healthy  bool            `json:"healthy"`  // no warning has the severity error
	Warnings []ActiveWarning `json:"warnings"` // all active warnings
}

// Timeouts that the client and the server share. Tests set longer ones.
var (
	ReadTimeout  = 5 * time.Second  // for a connection, and for the header or the JSON of a request
	WriteTimeout = 10 * time.Second // for one response, or one line of a tail
)

// RequestTimeout is how long a gateway may take to execute an admin request. It allows for the election of a
// controller, which has to receive the request.
const RequestTimeout = 30 * time.Second

// MaxResponseBytes limits the size of a response. It is enough for the status of any real gateway.
const MaxResponseBytes = 64 << 20
