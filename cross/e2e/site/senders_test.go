package site

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/metadata"
)

// Senders records when each gateway sent records of each partition upstream.
type Senders struct {
	mu   sync.Mutex
	sent map[metadata.PartitionID]map[string][]time.Time // by gateway's IP address
}

// parser returns a function that consumes the bytes of a gateway's connection and records the times of its
// Produce requests.
func (s *Senders) parser(from string) func(b []byte) {
	var buf []byte
	return func(b []byte) {
		buf = append(buf, b...)
		for len(buf) >= 4 {
			n := 4 + int(binary.BigEndian.Uint32(buf))
			if len(buf) < n {
				return
			}
			s.add(from, buf[4:n])
			buf = buf[n:]
		}
	}
}

// add records the time of a request. b starts after the length field.
func (s *Senders) add(from string, b []byte) {
	const beforeClientID = 8
	if len(b) < beforeClientID+2 || binary.BigEndian.Uint16(b) != uint16(kmsg.Produce) {
		return
	}
	r := kmsg.NewPtrProduceRequest()
	r.SetVersion(int16(binary.BigEndian.Uint16(b[2:])))
	body := b[beforeClientID+2+int(binary.BigEndian.Uint16(b[beforeClientID:])):]
	if r.IsFlexible() {
		body = body[1:] // no tags
	}
	if err := r.ReadFrom(body); err != nil {
		panic(fmt.Sprintf("can't parse a Produce request of %s: %v", from, err))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sent == nil {
		s.sent = map[metadata.PartitionID]map[string][]time.Time{}
	}
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			id := metadata.PartitionID{Stream: t.Topic, Partition: p.Partition}
			if s.sent[id] == nil {
				s.sent[id] = map[string][]time.Time{}
			}
			s.sent[id][from] = append(s.sent[id][from], time.Now())
		}
	}
}

// Reset starts a new measurement.
func (s *Senders) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.sent)
}

// maxPause is the longest time between two requests of the same period.
const maxPause = 3 * time.Second

// period is an interval during which a gateway sent records of a partition.
type period struct {
	from       string // IP address of the gateway
	begin, end time.Time
}

// Overlap returns the partition that two gateways drained at the same time for longest,
// the sum of these times, and all periods of the partition.
func (s *Senders) Overlap() (longest time.Duration, of metadata.PartitionID, all []period) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, by := range s.sent {
		var own []period
		for _, from := range slices.Sorted(maps.Keys(by)) {
			for i, at := range by[from] {
				if i == 0 || at.Sub(own[len(own)-1].end) > maxPause {
					own = append(own, period{from, at, at})
				}
				own[len(own)-1].end = at
			}
		}
		sum := time.Duration(0)
		for i, a := range own {
			for _, b := range own[i+1:] {
				if a.from != b.from {
					sum += max(0, earlier(a.end, b.end).Sub(later(a.begin, b.begin)))
				}
			}
		}
		if sum >= longest {
			longest, of, all = sum, id, own
		}
	}
	return longest, of, all
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}
