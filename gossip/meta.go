package gossip

import (
	"fmt"

	"github.com/hashicorp/memberlist"
	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/sitestatus"
)

// MaxMetaBytes is the maximum size of an encoded Meta, which is included in every message about its gateway.
const MaxMetaBytes = memberlist.MetaMaxSize

// Meta is what a gateway publishes about itself.
type Meta = sitestatus.Meta

// Names is a list of gateway names in a Meta.
type Names = sitestatus.Names

// leavingBytes is the encoded size of Leaving. Space for it is always reserved.
const leavingBytes = 3

// encodeMeta returns m as msgpack. It fails if m is too large.
func encodeMeta(m *Meta) ([]byte, error) {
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
