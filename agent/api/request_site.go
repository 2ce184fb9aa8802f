package api

import (
	"time"

	"cistern/gossip/base/fault"
)

// Admin requests for a site. Any of its gateways accepts them.
var (
	// Evacuate moves partition leadership away from the named gateway. If On is false, the gateway may lead
	// again.
	Evacuate = action[MemberRequest](Route{Pattern: "POST /api/v1/site/evacuate", Unsupported: ErrNoSite})
	// RemoveMember permanently removes a gateway from the site. Its replicas move to other gateways.
	RemoveMember = action[MemberRequest](Route{Pattern: "POST /api/v1/site/remove", Unsupported: ErrNoSite})
	// Promote makes a standby the primary of its site, in place of the named gateway, which must be down. Records
	// that only that gateway has are missing until it returns. The standby restarts after it has responded.
	Promote = action[MemberRequest](Route{Pattern: "POST /api/v1/site/promote", Unsupported: ErrNoSite})
	// Elect makes another gateway the leader of a partition.
	Elect = endpoint[ElectRequest, ElectResponse](Route{Pattern: "POST /api/v1/site/elect", Unsupported: ErrNoSite})
	// Invite opens an invitation, whose code lets a new gateway join the site.
	Invite = endpoint[Invitation, Invitation](Route{Pattern: "POST /api/v1/site/invite", Unsupported: ErrNoSite})
)

// ElectRequest requests a new leader for a partition.
type ElectRequest struct {
	Stream    string `json:"stream"`
	Partition int32  `json:"partition"`
	To        string `json:"to,omitempty"` // name of a gateway; "" for the replica with the most records
	Unclean   bool   `json:"unclean"`      // the leader need not be in sync
	DryRun    bool   `json:"dry_run"`      // only report what the request would do
}

// ElectResponse is the result of an ElectRequest.
type ElectResponse struct {
	Leader    string `json:"leader"`
	Discarded string `json:"discarded"`        // describes the offsets that the election loses; "" if none
	Reason    string `json:"reason,omitempty"` // why an unclean election picks this leader: the log end of each replica
}

// ErrNoSite is returned for a site request if the gateway is standalone.
var ErrNoSite = fault.NoSite.Errorf("this gateway is standalone: its local config has no [site] with a key_file")

// MemberRequest is the request of Evacuate, RemoveMember and Promote.
type MemberRequest struct {
	Name string `json:"name"` // gateway name
	On   bool   `json:"on"`   // evacuate; false ends an evacuation
}

// Invitation is both the request and the response of Invite.
type Invitation struct {
	TTL  time.Duration `json:"ttl,omitempty"`
	Code string        `json:"code,omitempty"` // set in the response
}

// GetClock tells another gateway of the site when this one booted, and a command what time it is there.
var GetClock = query[ClockReading](Route{Pattern: "GET /api/v1/clock"})

// ClockReading is the response of GetClock.
type ClockReading struct {
	Boot   string `json:"boot"`              // name of the gateway's current boot
	Uptime int64  `json:"uptime_ms"`         // time since that boot
	BootAt int64  `json:"boot_at,omitempty"` // in Unix ms; 0 if neither its clock nor its upstream can tell
	// Now is the time from which the ages of records count: the true time, or the wall clock's until that is known. 0.10.0 omits it.
	Now time.Time `json:"now,omitzero"`
}
