package session

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

// storedState is the form in which a State is stored in the table.
type storedState struct {
	Subscriptions []storedSubscription `msgpack:"s,omitempty"`
	Positions     []storedOffsets      `msgpack:"p,omitempty"`
	Starts        []storedStart        `msgpack:"f,omitempty"`
	Unacked       []storedDelivery     `msgpack:"u,omitempty"`
	Ahead         []uint64             `msgpack:"a,omitempty"`
	UnackedLive   []storedLiveDelivery `msgpack:"l,omitempty"`
	Received      []storedReceived     `msgpack:"r,omitempty"`
	Number        uint32               `msgpack:"n,omitempty"`
	Published     []storedOffsets      `msgpack:"q,omitempty"`
	Interrupted   bool                 `msgpack:"i,omitempty"`
}

type storedSubscription struct {
	_msgpack struct{}       `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Filter   string         `msgpack:"filter"`
	Options  packet.Options `msgpack:"options"`
	ID       uint32         `msgpack:"id"`
}

type storedStart struct {
	_msgpack struct{}        `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Filter   string          `msgpack:"filter"`
	Offsets  []storedOffsets `msgpack:"offsets"`
}

type storedReceived struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	PacketID uint16   `msgpack:"packet_id"`
	Content  uint32   `msgpack:"content"`
}

type storedDelivery struct {
	_msgpack  struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	PacketID  uint16   `msgpack:"packet_id"`
	QoS       byte     `msgpack:"qos"`
	Retain    bool     `msgpack:"retain"`
	Received  bool     `msgpack:"received"`
	Stream    string   `msgpack:"stream"`
	Partition int32    `msgpack:"partition"`
	Offset    int64    `msgpack:"offset"`
}

type storedLiveDelivery struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	PacketID uint16   `msgpack:"packet_id"`
	Sum      uint64   `msgpack:"sum"`
}

// storedOffsets holds offsets in the partitions of one stream.
type storedOffsets struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Stream   string   `msgpack:"stream"`
	Pairs    []int64  `msgpack:"pairs"` // alternating partition numbers and offsets
}

// encode returns the MessagePack encoding of v. Equal values produce equal bytes.
func encode(v any) []byte {
	var b bytes.Buffer
	enc := msgpack.NewEncoder(&b)
	enc.UseCompactInts(true)
	if err := enc.Encode(v); err != nil {
		panic(err) // only for a type that msgpack cannot encode
	}
	return b.Bytes()
}

func encodeState(s *State) []byte {
	if s == nil {
		return nil
	}
	o := storedState{Positions: storeOffsets(s.Positions), Number: s.Number, Published: storeOffsets(s.Published), Interrupted: s.Interrupted}
	for _, sub := range s.Subscriptions {
		o.Subscriptions = append(o.Subscriptions, storedSubscription{Filter: sub.Filter, Options: sub.Options, ID: sub.ID})
	}
	slices.SortFunc(o.Subscriptions, func(a, b storedSubscription) int { return cmp.Compare(a.Filter, b.Filter) })
	for _, filter := range slices.Sorted(maps.Keys(s.Starts)) {
		o.Starts = append(o.Starts, storedStart{Filter: filter, Offsets: storeOffsets(s.Starts[filter])})
	}
	for _, d := range s.Unacked {
		o.Unacked = append(o.Unacked, storedDelivery{PacketID: d.PacketID, QoS: d.QoS, Retain: d.Retain, Received: d.Received,
			Stream: d.Partition.Stream, Partition: d.Partition.Partition, Offset: d.Offset})
	}
	o.Ahead = s.Ahead
	for _, d := range s.UnackedLive {
		o.UnackedLive = append(o.UnackedLive, storedLiveDelivery{PacketID: d.PacketID, Sum: d.Sum})
	}
	for _, r := range s.Received {
		o.Received = append(o.Received, storedReceived{PacketID: r.PacketID, Content: r.Content})
	}
	slices.SortFunc(o.Received, func(a, b storedReceived) int { return cmp.Compare(a.PacketID, b.PacketID) })
	return encode(&o)
}

// decodeState returns nil if there is no session or it cannot be decoded.
func decodeState(b []byte) *State {
	var o storedState
	if len(b) == 0 || msgpack.Unmarshal(b, &o) != nil {
		return nil
	}
	s := &State{Positions: loadOffsets(o.Positions), Published: loadOffsets(o.Published), Number: o.Number, Interrupted: o.Interrupted}
	for _, sub := range o.Subscriptions {
		s.Subscriptions = append(s.Subscriptions, packet.Subscription{Filter: sub.Filter, Options: sub.Options, ID: sub.ID})
	}
	if len(o.Starts) > 0 {
		s.Starts = map[string]map[metadata.PartitionID]int64{}
	}
	for _, start := range o.Starts {
		s.Starts[start.Filter] = loadOffsets(start.Offsets)
	}
	s.Ahead = o.Ahead
	for _, d := range o.UnackedLive {
		s.UnackedLive = append(s.UnackedLive, LiveDelivery{PacketID: d.PacketID, Sum: d.Sum})
	}
	for _, r := range o.Received {
		s.Received = append(s.Received, Received{PacketID: r.PacketID, Content: r.Content})
	}
	for _, d := range o.Unacked {
		s.Unacked = append(s.Unacked, Delivery{PacketID: d.PacketID, QoS: d.QoS, Retain: d.Retain, Received: d.Received,
			Partition: metadata.PartitionID{Stream: d.Stream, Partition: d.Partition}, Offset: d.Offset})
	}
	return s
}

func storeOffsets(m map[metadata.PartitionID]int64) (all []storedOffsets) {
	for _, id := range slices.SortedFunc(maps.Keys(m), metadata.PartitionID.Compare) {
		if len(all) == 0 || all[len(all)-1].Stream != id.Stream {
			all = append(all, storedOffsets{Stream: id.Stream})
		}
		last := &all[len(all)-1]
		last.Pairs = append(last.Pairs, int64(id.Partition), m[id])
	}
	return all
}

func loadOffsets(all []storedOffsets) map[metadata.PartitionID]int64 {
	m := map[metadata.PartitionID]int64{}
	for _, o := range all {
		for pair := range slices.Chunk(o.Pairs, 2) {
			if len(pair) == 2 {
				m[metadata.PartitionID{Stream: o.Stream, Partition: int32(pair[0])}] = pair[1]
			}
		}
	}
	return m
}
