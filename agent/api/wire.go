package api

import (
	"time"
)

// SudoHeader has the name of the user who has run a command with sudo. The client claims it; the gateway can't verify it.
const SudoHeader = "Cistern-Sudo-User"

// ErrorResponse is the JSON of a response that reports an error.
type ErrorResponse struct {
	Error string `json:"error"`
}

// Timeouts that the client and the server share. Tests set longer ones.
var (
	ReadTimeout  = 5 * time.Second  // for a connection, and for the header or the JSON of a request
	WriteTimeout = 10 * time.Second // for one response, or one line of /tail
)

// RequestTimeout is the time that a gateway has for an admin request. It is long enough for an election of the controller, which
// has to get the request.
const RequestTimeout = 30 * time.Second

// MaxResponseBytes limits the size of a response. It is enough for the status of any real gateway.
const MaxResponseBytes = 64 << 20
