package api

import (
	"slices"
	"time"
)

// ActiveWarning is a warning whose condition currently holds. A code is listed once for each of its causes.
type ActiveWarning struct {
	Warning
	Detail string    `json:"detail,omitempty"` // the specific cause, in whole sentences
	Since  time.Time `json:"since"`
	Subject
}

// Subject identifies who a warning is about. It is zero if that is the gateway that raised the warning.
type Subject struct {
	About  []string `json:"about,omitempty"`  // gateways in the site, possibly including the one that raised the warning
	Device string   `json:"device,omitempty"` // client id, if the warning is about a single device
	User   string   `json:"user,omitempty"`   // the device's user

	WrongPassword bool `json:"wrong_password,omitempty"` // the devices have an unknown user or a wrong password
}

// Healthy reports whether no warning has the severity Failing.
func Healthy(active []ActiveWarning) bool {
	return !slices.ContainsFunc(active, func(a ActiveWarning) bool { return a.Severity == Failing })
}

// ElectionGrace is the time allowed for a leader election, and for a replica to catch up after a restart.
// Without it, every gateway restart would raise warnings.
const ElectionGrace = 10 * time.Second
