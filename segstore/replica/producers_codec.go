package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// MaxProducersBytes limits the size of an encoded table so that it fits in the padding of a commit. See
// [Producers.Encode] for which producers are kept.
const MaxProducersBytes = 1900

// fullWindows is the number of producers that are always stored with all their known batches, no matter how
// many others there are.
const fullWindows = 8

const producersVersion = 1

var errProducers = errors.New("producers: malformed table")

// Encode serializes the table in the following format:
//
//	1       version
//	varint  end offset
//	varint  epoch of the log at that offset, plus 1
//	        for each producer, by rank:
//	8         ID
//	1         number of batches, plus 0x80 if there were older ones
//	          for each batch, newest first:
//	varint      distance from its end to the next batch's end (for the newest, the table's end)
//	varint      distance from its last sequence to the next batch's (for the newest, 0), mod 2^31
//	varint      number of records
//
// Producers never expire and every gateway restart leaves one behind, so a table soon has more producers than
// fit. Gateways and clients are therefore written alternately, each in rank order. A producer's newest batch
// is enough to recognize all of its retries. Older batches only serve to report a retry's offset and to avoid
// reading the log after an unclean election, so they get whatever space is left.
func (ps *Producers) Encode() []byte {
	b := binary.AppendUvarint([]byte{producersVersion}, uint64(ps.end))
	b = binary.AppendUvarint(b, uint64(ps.epoch+1))
	ids := alternate(ps.byRank(false), ps.byRank(true))
	space := MaxProducersBytes - len(b)
	var entries [][]byte
	for i, id := range ids {
		batches := 1
		if i < fullWindows {
			batches = ProducerWindow
		}
		entry := ps.byID[id].encode(id, ps.end, batches)
		if len(entry) > space {
			break
		}
		entries = append(entries, entry)
		space -= len(entry)
	}
	for i, entry := range entries {
		if full := ps.byID[ids[i]].encode(ids[i], ps.end, ProducerWindow); len(full)-len(entry) <= space {
			entry, space = full, space-(len(full)-len(entry))
		}
		b = append(b, entry...)
	}
	return b
}

// alternate interleaves a and b, and then appends the remainder of the longer slice.
func alternate(a, b []int64) []int64 {
	all := make([]int64, 0, len(a)+len(b))
	n := min(len(a), len(b))
	for i := range n {
		all = append(all, a[i], b[i])
	}
	return append(append(all, a[n:]...), b[n:]...)
}

// encode serializes the producer with at most the given number of its newest batches.
func (p *producer) encode(id, end int64, batches int) []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(id))
	batches = min(batches, p.n)
	head := byte(batches)
	if p.hasOlder || batches < p.n {
		head |= 0x80
	}
	b = append(b, head)
	var next int32
	for i := p.n - 1; i >= p.n-batches; i-- {
		s := p.window[i]
		b = binary.AppendUvarint(b, uint64(end-s.end))
		b = binary.AppendUvarint(b, uint64((int64(next)-int64(s.last))&sequenceMask))
		b = binary.AppendUvarint(b, uint64(s.records))
		end = s.end
		next = s.last
	}
	return b
}

// DecodeProducers is the inverse of [Producers.Encode]. It returns an error if b is malformed or has an
// unknown version.
func DecodeProducers(b []byte) (*Producers, error) {
	if len(b) == 0 || b[0] != producersVersion {
		return nil, fmt.Errorf("%w: version", errProducers)
	}
	d := decoder{b: b[1:]}
	t := NewProducers()
	t.end = d.offset(1 << 62)
	t.epoch = int32(d.offset(math.MaxInt32)) - 1
	for len(d.b) > 0 && d.err == nil {
		id, p := d.producer(t.end)
		t.maybeIncomplete = t.maybeIncomplete || (p != nil && p.n == 0)
		t.byID[id] = p
		if len(t.byID) > MaxProducers+MaxClientProducers {
			return nil, fmt.Errorf("%w: more than %d", errProducers, MaxProducers+MaxClientProducers)
		}
	}
	return t, d.err
}

type decoder struct {
	b   []byte
	err error
}

// offset reads a varint that must not exceed limit.
func (d *decoder) offset(limit int64) int64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 || v > uint64(limit) {
		d.err = errProducers
		d.b = nil
		return 0
	}
	d.b = d.b[n:]
	return int64(v)
}

func (d *decoder) producer(end int64) (int64, *producer) {
	if len(d.b) < 9 {
		d.err = errProducers
		d.b = nil
		return 0, nil
	}
	id := int64(binary.BigEndian.Uint64(d.b))
	head := d.b[8]
	d.b = d.b[9:]
	p := &producer{n: int(head & 0x7f), hasOlder: head&0x80 != 0}
	if p.n > ProducerWindow {
		d.err = errProducers
		return 0, nil
	}
	var next int32
	for i := p.n - 1; i >= 0; i-- {
		end -= d.offset(end)
		last := int32((int64(next) - d.offset(sequenceMask)) & sequenceMask)
		p.window[i] = batchInfo{end: end, last: last, records: int32(d.offset(sequenceMask))}
		next = last
	}
	return id, p
}
