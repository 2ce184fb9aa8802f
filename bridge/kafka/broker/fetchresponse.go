package broker

import (
	"encoding/binary"
	"errors"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchResponse is a Fetch response for versions 2 to 12. Unlike kmsg, which would copy the records, it
// writes them to the connection directly from the buffer that they were read into.
type fetchResponse struct {
	kmsg.FetchResponse // Topics is unused
	partitions         []*partitionResult
	records            []byte // for all partitions
	committed          bool   // whether the isolation level is read_committed
	release            func()

	startWrite func() (end func()) // called before the response is written; nil if there are no records
	endWrite   func()              // nil before the write
}

// maxCopiedBytes is the size up to which records are copied anyway, because a small copy is cheaper than an
// extra part.
const maxCopiedBytes = 4 << 10

var errNotEncoded = errors.New("a fetchResponse cannot be decoded")

// AppendTo and ReadFrom implement kmsg.Response.
func (r *fetchResponse) AppendTo(dst []byte) []byte {
	for _, part := range r.Parts() {
		dst = append(dst, part...)
	}
	return dst
}

func (r *fetchResponse) ReadFrom([]byte) error { return errNotEncoded }

// Release implements kafka.MultipartResponse.
func (r *fetchResponse) Release() {
	if r.endWrite != nil {
		r.endWrite()
	}
	r.release()
}

// Parts implements kafka.MultipartResponse.
func (r *fetchResponse) Parts() net.Buffers {
	if r.startWrite != nil {
		r.endWrite = r.startWrite()
	}
	e := fetchEncoder{flexible: r.IsFlexible(), version: r.Version}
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
	version  int16
	flexible bool
	b        []byte
	sent     int // length of the prefix of b that is already in parts
	parts    net.Buffers
}

func (e *fetchEncoder) partition(p *partitionResult, r *fetchResponse) {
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
	e.length(p.bytes, 4) // librdkafka rejects null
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

// length encodes the length of a string, array or record set, with -1 meaning null. size is the width of the
// field in non-flexible versions.
func (e *fetchEncoder) length(n, size int) {
	switch {
	case e.flexible:
		e.b = binary.AppendUvarint(e.b, uint64(n+1))
	case size == 2:
		e.int16(int16(n))
	default:
		e.int32(int32(n))
	}
}

// tags encodes an empty set of tagged fields.
func (e *fetchEncoder) tags() {
	if e.flexible {
		e.b = append(e.b, 0)
	}
}
