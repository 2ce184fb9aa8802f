package api

import (
	"errors"
	"time"
)

// Orders for a site. Each of its gateways takes them.
var (
	// Evacuate lets other gateways lead the partitions of the named one. With On false that gateway may lead again.
	Evacuate = action[MemberOrder](Route{Pattern: "POST /site/evacuate", Unavailable: ErrNoSite})
	// RemoveMember removes a gateway from the site for good. Others get its replicas.
	RemoveMember = action[MemberOrder](Route{Pattern: "POST /site/remove", Unavailable: ErrNoSite})
	// Elect makes another gateway the leader of a partition.
	Elect = order[ElectOrder, ElectResponse](Route{Pattern: "POST /site/elect", Unavailable: ErrNoSite})
	// Invite opens an invitation to the site: see package invite.
	Invite = order[Invitation, Invitation](Route{Pattern: "POST /site/invite", Unavailable: ErrNoSite})
)

// ElectOrder requests another leader of a partition.
type ElectOrder struct {
	Stream    string `json:"stream"`
	Partition int32  `json:"partition"`
	To        string `json:"to,omitempty"` // name of a gateway; "" for the replica with the most records
	Unclean   bool   `json:"unclean"`      // the leader need not be in sync
	DryRun    bool   `json:"dry_run"`      // only report the result that the order would have
}

// ElectResponse is the result of an ElectOrder.
type ElectResponse struct {
	Leader    string `json:"leader"`
	Discarded string `json:"discarded"`        // text that names the offsets lost by the election; "" if none are
	Reason    string `json:"reason,omitempty"` // why an unclean election takes this leader: the log end of each replica
}

// ErrNoSite is returned for an order to a site if the gateway has no site.
var ErrNoSite = errors.New("this gateway is on its own: its configuration has no [site] with a key_file")

// MemberOrder is the request of Evacuate and RemoveMember.
type MemberOrder struct {
	Name string `json:"name"` // of the gateway
	On   bool   `json:"on"`   // evacuate; false ends an evacuation
}

// Invitation is the request of Invite, and its answer.
type Invitation struct {
	TTL  time.Duration `json:"ttl,omitempty"`
	Code string        `json:"code,omitempty"` // in the answer
}
