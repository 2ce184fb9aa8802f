package api

import (
	"time"
)

// SudoHeader carries the name of the user who ran a command with sudo. The client supplies it, and the
// gateway can't verify it.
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

// RequestTimeout is how long a gateway may take to execute an admin request. It allows for the election of a
// controller, which has to receive the request.
const RequestTimeout = 30 * time.Second

// MaxResponseBytes limits the size of a response. It is enough for the status of any real gateway.
const MaxResponseBytes = 64 << 20
