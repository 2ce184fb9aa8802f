// Package sitestatus defines the plain data types in which gossip, the quorum and the virtual IP report their state.
// Their JSON is part of the admin API, whose clients must not link any of those.
//
// Gossip also spreads a [Meta] to all other gateways, encoded as msgpack. For compatibility between versions, fields
// may be added but their tags never change, and unknown fields are ignored.
package sitestatus

import (
	"strings"
	"time"
)

// Quorum is the state of the site's Raft quorum.
type Quorum struct {
	Leader    string   `json:"leader"` // the Raft leader; "" if this gateway knows of none
	Term      uint64   `json:"term"`
	Voters    []string `json:"voters"`
	Self      string   `json:"self"`              // leader, voter, nonvoter
	HasQuorum bool     `json:"has_quorum"`        // a Raft leader can reach a majority of the voters
	Removed   bool     `json:"removed,omitempty"` // this gateway was removed from the site; set by the agent

	Site     string `json:"-"`
	Behind   string `json:"-"` // why this gateway can't apply further changes; "" if it can
	Failure  string `json:"-"` // error from the last write to raft.db; "" if none
	Conflict string `json:"-"` // the sites that gossip shows, if there are several
	Forming  string `json:"-"` // why this gateway can't form a site with others; "" if it is not trying to, or is waiting for them

	PendingFlush time.Duration `json:"-"` // how long the current write to raft.db has been running
}

// VirtualIP is the site's virtual IP as one gateway knows it.
type VirtualIP struct {
	Address           string  `json:"address"`                      // as configured on the owner, or else on this gateway; without a prefix length
	Owner             string  `json:"owner"`                        // "" if this gateway knows of none
	UnassignedSeconds float64 `json:"unassigned_seconds,omitempty"` // since this gateway last knew of an owner, or since it started
	Failure           string  `json:"failure,omitempty"`            // why this gateway has not acquired the unassigned address
	Conflict          string  `json:"conflict,omitempty"`           // MAC address of a second host that responds for the address
	Unusable          string  `json:"unusable,omitempty"`           // why this gateway could not hold it, with a fix; set by the agent
}

// Meta is what a gateway gossips about itself.
type Meta struct {
	Address           string `msgpack:"a,omitempty" json:"address"` // host:port of its site port
	Zone              string `msgpack:"z,omitempty" json:"zone"`
	Version           string `msgpack:"v,omitempty" json:"version"`
	SiteID            string `msgpack:"f,omitempty" json:"site_id,omitempty"` // random ID of its site; "" if the site has not formed yet
	BootstrapExpect   int    `msgpack:"x,omitempty" json:"-"`                 // bootstrap_expect
	Incarnation       uint64 `msgpack:"i,omitempty" json:"-"`                 // see metadata.Member.Incarnation
	Uplink            string `msgpack:"u,omitempty" json:"uplink"`            // state of its connection to the upstream
	DiskFree          int64  `msgpack:"ff,omitempty" json:"disk_free_bytes"`
	SegmentBytes      int64  `msgpack:"sb,omitempty" json:"-"`                             // limits batches above metadata.MaxClientBatchBytes
	StoreBytes        int64  `msgpack:"sz,omitempty" json:"-"`                             // the size that its store can reach
	DiskFailed        bool   `msgpack:"fl,omitempty" json:"disk_failed"`                   // its disk has failed, so it acknowledges no records
	FlushSeconds      int    `msgpack:"fs,omitempty" json:"flush_seconds"`                 // duration of a flush, rounded; 0 on a healthy disk
	RaftFailing       bool   `msgpack:"rf,omitempty" json:"-"`                             // its writes of the site's metadata are failing or hanging
	FlushStalls       bool   `msgpack:"st,omitempty" json:"-"`                             // its disk was full, stalled or failed in the last few minutes
	DiskLow           bool   `msgpack:"lo,omitempty" json:"-"`                             // it may soon run out of space for its backlog
	FullLanes         uint8  `msgpack:"fu,omitempty" json:"-"`                             // bit i is set if lane metadata.Lanes[i] has no space for more backlog
	DrainStopped      bool   `msgpack:"ds,omitempty" json:"drain_stopped"`                 // the records that it drains are not reaching the upstream
	SendingOrphans    uint64 `msgpack:"so,omitempty" json:"-"`                             // a bit, by hash, for each orphaned stream that waits only for its uplink
	HasDeadLetters    bool   `msgpack:"sa,omitempty" json:"has_dead_letters"`              // it has dead letters that the site has not replicated
	Keys              string `msgpack:"k,omitempty" json:"keys"`                           // fingerprint prefixes of the site keys that it accepts
	NoMajority        bool   `msgpack:"nm,omitempty" json:"-"`                             // it has no raft leader because too few voters are reachable
	NeedsSiteConfig   bool   `msgpack:"sc,omitempty" json:"-"`                             // it has a site config, which may predate its site, or waits for one
	Unreachable       Names  `msgpack:"un,omitempty" json:"unreachable,omitempty"`         // live gateways whose site port it can't connect to
	DropsLargePackets Names  `msgpack:"ll,omitempty" json:"drops_large_packets,omitempty"` // gateways whose link to it drops large packets
	// RareHeartbeats is described in quorum.Config.
	RareHeartbeats bool `msgpack:"rh,omitempty" json:"-"`
	Idle           bool `msgpack:"r,omitempty" json:"-"` // it is idle and sends heartbeats; set by package gossip
	Leaving        bool `msgpack:"l,omitempty" json:"-"` // it is about to stop; set by package gossip
}

// Names is a comma-separated list of gateway names. It is a string so that Meta stays comparable.
type Names string

// maxNamesBytes is small enough for two lists to fit in a Meta.
const maxNamesBytes = 130

// With returns the list with name appended, or the unchanged list if name does not fit.
func (n Names) With(name string) Names {
	if longer := strings.TrimPrefix(string(n)+","+name, ","); len(longer) <= maxNamesBytes {
		return Names(longer)
	}
	return n
}

// List returns the names.
func (n Names) List() []string {
	return strings.FieldsFunc(string(n), func(r rune) bool { return r == ',' })
}
