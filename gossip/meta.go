package gossip

import (
	"fmt"
	"strings"

	"github.com/hashicorp/memberlist"
	"github.com/vmihailenco/msgpack/v5"
)

// MaxMetaBytes is the maximum size of an encoded Meta, which is included in every message about its gateway.
const MaxMetaBytes = memberlist.MetaMaxSize

// Meta is what a gateway publishes about itself. Gossip spreads it to all other gateways, encoded as msgpack.
// For compatibility between versions, fields may be added but their tags never change, and unknown fields are
// ignored. `cistern status --json` shows it under the names in the json tags.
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
	DiskFailed        bool   `msgpack:"fl,omitempty" json:"disk_failed"`                   // its disk has failed, so it acknowledges no records
	FlushSeconds      int    `msgpack:"fs,omitempty" json:"flush_seconds"`                 // duration of a flush, rounded down; 0 on a healthy disk
	RaftFailing       bool   `msgpack:"rf,omitempty" json:"-"`                             // its writes of the site's metadata are failing or hanging
	FlushStalls       bool   `msgpack:"st,omitempty" json:"-"`                             // its disk was full, stalled or failed in the last few minutes
	DiskLow           bool   `msgpack:"lo,omitempty" json:"-"`                             // it may soon run out of space for its backlog
	FullLanes         uint8  `msgpack:"fu,omitempty" json:"-"`                             // bit i is set if lane metadata.Lanes[i] has no space for more backlog
	DrainStopped      bool   `msgpack:"ds,omitempty" json:"drain_stopped"`                 // the records that it drains are not reaching the upstream
	HasDeadLetters    bool   `msgpack:"sa,omitempty" json:"has_dead_letters"`              // its dead-letter queue holds records that the upstream rejected
	Keys              string `msgpack:"k,omitempty" json:"keys"`                           // fingerprint prefixes of the site keys that it accepts
	NoMajority        bool   `msgpack:"nm,omitempty" json:"-"`                             // it has no raft leader because too few voters are reachable
	Voter             bool   `msgpack:"vo,omitempty" json:"-"`                             // it is a voter in the quorum
	NeedsSiteConfig   bool   `msgpack:"sc,omitempty" json:"-"`                             // it has a site config, which may predate its site, or waits for one
	Unreachable       Names  `msgpack:"un,omitempty" json:"unreachable,omitempty"`         // live gateways whose site port it can't connect to
	DropsLargePackets Names  `msgpack:"ll,omitempty" json:"drops_large_packets,omitempty"` // gateways whose link to it drops large packets
	// RareHeartbeats is described in quorum.Config.
	RareHeartbeats bool `msgpack:"rh,omitempty" json:"-"`
	Idle           bool `msgpack:"r,omitempty" json:"-"` // it is idle and sends heartbeats; set by Run, see idle.go
	Leaving        bool `msgpack:"l,omitempty" json:"-"` // it is about to stop; set by Run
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

// leavingBytes is the encoded size of Leaving. Space for it is always reserved.
const leavingBytes = 3

// encode returns m as msgpack. It fails if m is too large.
func (m *Meta) encode() ([]byte, error) {
	b, err := msgpack.Marshal(m)
	if err == nil && len(b) > MaxMetaBytes-leavingBytes && !m.Leaving {
		err = fmt.Errorf("this gateway's gossip metadata is %d bytes, but the limit is %d: shorten zone, version or uplink",
			len(b), MaxMetaBytes-leavingBytes)
	}
	return b, err
}

// decodeMeta decodes a peer's Meta. On failure it returns an empty Meta, since the peer is still alive.
func decodeMeta(b []byte) Meta {
	var m Meta
	if len(b) > MaxMetaBytes || msgpack.Unmarshal(b, &m) != nil {
		return Meta{}
	}
	return m
}

// diskFreeStep throttles updates of DiskFree, which changes with every commit. A new value is sent only
// when it differs by more than one sixteenth.
const diskFreeStep = 16

// worthSending reports whether b differs enough from a to be sent.
func worthSending(a, b Meta) bool {
	free := b.DiskFree
	diff := max(free-a.DiskFree, a.DiskFree-free)
	b.DiskFree = a.DiskFree
	largeChange := diff > a.DiskFree/diskFreeStep
	becameFull := free == 0 && diff > 0
	return a != b || largeChange || becameFull
}
