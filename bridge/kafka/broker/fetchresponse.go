package broker

import (
	"encoding/binary"
	"errors"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchResponse is a Fetch response of version 2 to 12. The records are written to the connection from the buffer into
// which they were read. kmsg would copy them.
type fetchResponse struct {
	kmsg.FetchResponse // without topics
	partitions         []*fetched
	records            []byte // of all partitions
	committed          bool   // the request has the isolation level read_committed
	release            func()

	startWrite func() (end func()) // called before the response is written; nil without records
	endWrite   func()              // nil before the write
}

// maxCopiedBytes is the size up to which records are copied: a small copy costs less than another part.
const maxCopiedBytes = 4 << 10

var errNotEncoded = errors.New("a fetchResponse is only encoded, in parts")

// AppendTo and ReadFrom implement kmsg.Response.
func (r *fetchResponse) AppendTo(dst []byte) []byte {
	for _, part := range r.Parts() {
		dst = append(dst, part...)
	}
	return dst
}

func (r *fetchResponse) ReadFrom([]byte) error { return errNotEncoded }

// Release implements kafka.PartedResponse.
func (r *fetchResponse) Release() {
	if r.endWrite != nil {
		r.endWrite()
	}
	r.release()
}

// Parts implements kafka.PartedResponse.
func (r *fetchResponse) Parts() net.Buffers {
	if r.startWrite != nil {
		r.endWrite = r.startWrite()
	}
	e := fetchEncoder{isFlexible: r.IsFlexible(), version: r.Version}
	e.int32(r.ThrottleMillis)
	if r.Version >= 7 {
		e.int16(r.ErrorCode)
		e.int32(r.SessionID)
	}
	topics := 0
	for i, p := range r.partitions {
		if i == 0 || p.id.Stream != r.partitions[i-1].id.Stream {
			topics++
		}
	}
	e.length(topics, 4)
	for rest := r.partitions; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].id.Stream == rest[0].id.Stream {
			n++
		}
		e.length(len(rest[0].id.Stream), 2)
		e.b = append(e.b, rest[0].id.Stream...)
		e.length(n, 4)
		for _, p := range rest[:n] {
			e.partition(p, r)
		}
		e.tags()
		rest = rest[n:]
	}
	e.tags()
	return append(e.parts, e.b[e.sent:])
}

type fetchEncoder struct {
	version    int16
	isFlexible bool
	b          []byte
	sent       int // the part of b that is in parts
	parts      net.Buffers
}

func (e *fetchEncoder) partition(p *fetched, r *fetchResponse) {
	e.int32(p.id.Partition)
	e.int16(p.code)
	e.int64(p.highWatermark)
	if e.version >= fetchBatchVersion {
		e.int64(p.highWatermark) // last stable offset: there are no transactions
	}
	if e.version >= 5 {
		e.int64(p.start)
	}
	aborted := -1 // null
	if r.committed {
		aborted = 0
	}
	if e.version >= fetchBatchVersion {
		e.length(aborted, 4)
	}
	if e.version >= 11 {
		e.int32(-1) // preferred read replica: none
	}
	e.length(p.bytes, 4) // librdkafka refuses null
	for _, s := range p.records {
		if records := r.records[s.from:s.to]; len(records) <= maxCopiedBytes {
			e.b = append(e.b, records...)
		} else {
			e.parts = append(e.parts, e.b[e.sent:len(e.b):len(e.b)], records)
			e.sent = len(e.b)
		}
	}
	e.tags()
}

func (e *fetchEncoder) int16(v int16) { e.b = binary.BigEndian.AppendUint16(e.b, uint16(v)) }
func (e *fetchEncoder) int32(v int32) { e.b = binary.BigEndian.AppendUint32(e.b, uint32(v)) }
func (e *fetchEncoder) int64(v int64) { e.b = binary.BigEndian.AppendUint64(e.b, uint64(v)) }

// length encodes the length of a string, an array or records; -1 is null. size is that of the field in inflexible versions.
func (e *fetchEncoder) length(n, size int) {
	switch {
	case e.isFlexible:
		e.b = binary.AppendUvarint(e.b, uint64(n+1))
	case size == 2:
		e.int16(int16(n))
	default:
		e.int32(int32(n))
	}
}

// tags encodes that there are no tagged fields.
func (e *fetchEncoder) tags() {
	if e.isFlexible {
		e.b = append(e.b, 0)
	}
}
