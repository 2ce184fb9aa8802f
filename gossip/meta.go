package gossip

import (
	"fmt"
	"strings"

	"github.com/hashicorp/memberlist"
	"github.com/vmihailenco/msgpack/v5"
)

// MetaBytesMax limits an encoded Meta. It is part of every message about its
// gateway.
const MetaBytesMax = memberlist.MetaMaxSize

// Meta is a gateway's description of itself, which gossip spreads to all others. It
// is sent as msgpack. Fields are added and never renamed, and unknown ones are
// ignored, so that different versions work together. `cistern status --json` shows
// it with the names of the json tags.
type Meta struct {
	Address       string `msgpack:"a,omitempty" json:"address"` // host:port of its site port
	Zone          string `msgpack:"z,omitempty" json:"zone"`
	Version       string `msgpack:"v,omitempty" json:"version"`
	Formed        string `msgpack:"f,omitempty" json:"site_id,omitempty"` // the random ID of its site; "" if it has none
	Expect        int    `msgpack:"x,omitempty" json:"-"`                 // bootstrap_expect
	Incarnation   uint64 `msgpack:"i,omitempty" json:"-"`                 // see metadata.Member.Incarnation
	Uplink        string `msgpack:"u,omitempty" json:"uplink"`            // state of its connection to the centre
	FlashFree     int64  `msgpack:"ff,omitempty" json:"flash_free_bytes"`
	SegmentBytes  int64  `msgpack:"sb,omitempty" json:"-"`                             // limits batches above metadata.ClientBatchBytesMax
	FlashLatched  bool   `msgpack:"fl,omitempty" json:"flash_latched"`                 // its flash has failed, so it confirms no records
	FlushSeconds  int    `msgpack:"fs,omitempty" json:"flush_seconds"`                 // duration of a flush, rounded down; 0 with a good card
	RaftFails     bool   `msgpack:"rf,omitempty" json:"-"`                             // its writes of the site's metadata fail or hang
	FlushStalls   bool   `msgpack:"st,omitempty" json:"-"`                             // the card was full, stalled or failed in the last minutes
	DiskLow       bool   `msgpack:"lo,omitempty" json:"-"`                             // its backlog may soon have no room
	FullLanes     uint8  `msgpack:"fu,omitempty" json:"-"`                             // bit i: its lane metadata.Lanes[i] has no room for more backlog
	DrainStopped  bool   `msgpack:"ds,omitempty" json:"drain_stopped"`                 // records that it drains do not reach the centre
	HasQuarantine bool   `msgpack:"sa,omitempty" json:"set_aside"`                     // its quarantine has records that the centre refused
	Keys          string `msgpack:"k,omitempty" json:"keys"`                           // the site keys that it accepts, as the beginnings of their fingerprints
	NoMajority    bool   `msgpack:"nm,omitempty" json:"-"`                             // it has no raft leader, because too few voters are in reach
	Voter         bool   `msgpack:"vo,omitempty" json:"-"`                             // a voter of the quorum
	Unreached     Names  `msgpack:"un,omitempty" json:"unreached,omitempty"`           // gateways that are alive, but to whose site port it can't connect
	LosesLarge    Names  `msgpack:"ll,omitempty" json:"loses_large_packets,omitempty"` // gateways on whose link large packets vanish
	// InheritedRecords and InheritedAt describe the records that it parked before its last start: see forward.Inherited.
	InheritedRecords int64 `msgpack:"pr,omitempty" json:"-"`
	InheritedAt      int64 `msgpack:"pt,omitempty" json:"-"`
	// RareHeartbeats: see quorum.Config.
	RareHeartbeats bool `msgpack:"rh,omitempty" json:"-"`
	Resting        bool `msgpack:"r,omitempty" json:"-"` // it is idle, and sends heartbeats; set by Run, see rest.go
	Leaving        bool `msgpack:"l,omitempty" json:"-"` // it is about to stop; set by Run
}

// Names is a list of gateway names, separated by commas. It is a string so that Meta can be compared.
type Names string

// namesBytesMax leaves room for two lists in a Meta.
const namesBytesMax = 130

// With returns the list with one more name, or unchanged if it is full.
func (n Names) With(name string) Names {
	if longer := strings.TrimPrefix(string(n)+","+name, ","); len(longer) <= namesBytesMax {
		return Names(longer)
	}
	return n
}

// List returns the names.
func (n Names) List() []string {
	return strings.FieldsFunc(string(n), func(r rune) bool { return r == ',' })
}

// leavingBytes is the encoded size of Leaving. Room for it is always kept free.
const leavingBytes = 3

// encode returns m as msgpack. It fails if m is too large.
func (m *Meta) encode() ([]byte, error) {
	b, err := msgpack.Marshal(m)
	if err == nil && len(b) > MetaBytesMax-leavingBytes && !m.Leaving {
		err = fmt.Errorf("this gateway's description for the site has %d bytes, allowed are %d: shorten zone, version or uplink",
			len(b), MetaBytesMax-leavingBytes)
	}
	return b, err
}

// decodeMeta decodes a peer's Meta. If that fails it returns an empty one: the peer
// is alive nevertheless.
func decodeMeta(b []byte) Meta {
	var m Meta
	if len(b) > MetaBytesMax || msgpack.Unmarshal(b, &m) != nil {
		return Meta{}
	}
	return m
}

// flashFreeStep limits updates of FlashFree, which changes with every commit. It is
// sent again when it has changed by more than a 16th.
const flashFreeStep = 16

// worthSending reports whether b differs enough from a to be sent.
func worthSending(a, b Meta) bool {
	free := b.FlashFree
	diff := max(free-a.FlashFree, a.FlashFree-free)
	b.FlashFree = a.FlashFree
	return a != b || diff > a.FlashFree/flashFreeStep || free == 0 && diff > 0
}
