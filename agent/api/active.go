package api

import (
	"slices"
	"time"
)

// ActiveWarning is a warning that holds now.
type ActiveWarning struct {
	Warning
	Detail string    `json:"detail,omitempty"` // for example a partition, an address, a reason
	Since  time.Time `json:"since"`
	Subject
}

// Subject names who has the fault of a warning. It is zero if that is the gateway that warns.
type Subject struct {
	About  []string `json:"about,omitempty"`  // gateways of the site, perhaps with the one that warns
	Device string   `json:"device,omitempty"` // client id, if it is a single device
	User   string   `json:"user,omitempty"`   // of Device
}

// Healthy reports whether no warning has the severity Failing.
func Healthy(active []ActiveWarning) bool {
	return !slices.ContainsFunc(active, func(a ActiveWarning) bool { return a.Severity == Failing })
}

// ElectionGrace is the time for the election of a leader, and for a replica to catch up after
// a restart. Without it every restart of a gateway would cause warnings.
const ElectionGrace = 10 * time.Second
