package main

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

const (
	repeatedBytes = 8 << 20   // total size of the distinct batches in a log
	maxRepeated   = 50_000    // maximum number of distinct batches
	backlogAge    = time.Hour // age of the records in a backlog; less than drain.OldAfter
)

// repeatingLog is a partition log that repeats the same batches over and over. The batches are stored outside
// the Go heap so that, as with a log on disk, the garbage collector does not scan them.
type repeatingLog struct {
	id           metadata.PartitionID
	mem          []byte
	batches      [][]byte // slices of mem
	batchRecords int64    // number of records in a batch

	mu        sync.Mutex
	repeatEnd int64    // end offset of the repeated batches
	fresh     [][]byte // single-record batches, starting at repeatEnd
	changed   chan struct{}
}

// newRepeatingLog builds the log for one measurement.
func newRepeatingLog(c DrainParams) (*repeatingLog, error) {
	l := &repeatingLog{id: metadata.PartitionID{Stream: benchStream}, batchRecords: int64(c.Records), changed: make(chan struct{}, 1)}
	var err error
	if l.mem, err = unix.Mmap(-1, 0, repeatedBytes+metadata.MaxBatchBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON); err != nil {
		return nil, fmt.Errorf("allocating memory for the log: %w", err)
	}
	rng := rand.New(rand.NewPCG(1, 2))
	total := int64(0)
	for used := 0; used < repeatedBytes && len(l.batches) < maxRepeated; {
		b, err := readings(rng, c)
		if err != nil {
			return nil, err
		}
		copy(l.mem[used:], b)
		l.batches = append(l.batches, l.mem[used:used+len(b)])
		used += len(b)
		total += int64(len(b))
	}
	rounds := max(1, c.Bytes*int64(len(l.batches))/total)
	l.repeatEnd = rounds * l.batchRecords
	return l, nil
}

// readings returns a batch with JSON records of about 200 bytes.
func readings(rng *rand.Rand, c DrainParams) ([]byte, error) {
	builder := batch.NewBuilder(c.Codec)
	at := time.Now().Add(-backlogAge).UnixMilli()
	for i := range c.Records {
		r := batch.Record{Timestamp: at + rng.Int64N(1000), Key: fmt.Appendf(nil, "plant/line%d/sensor%d", rng.IntN(5), rng.IntN(40)), Value: reading(rng, i)}
		if full, err := builder.Append(&r); err != nil || full {
			return nil, fmt.Errorf("record %d of %d: full %v: %w", i, c.Records, full, err)
		}
	}
	return builder.AppendTo(nil, batch.NoProducer)
}

func reading(rng *rand.Rand, i int) []byte {
	return fmt.Appendf(nil, `{"serial":"%016x","temperature":%.3f,"pressure":%.2f,"rpm":%d,"vibration":[%.4f,%.4f,%.4f],"state":"running","seq":%d,"uptime_seconds":%d}`,
		rng.Uint64(), 20+rng.Float64()*60, 900+rng.Float64()*200, rng.IntN(3000), rng.Float64(), rng.Float64(), rng.Float64(), i, rng.IntN(1e7))
}

func (l *repeatingLog) Partition() metadata.PartitionID { return l.id }

func (l *repeatingLog) StartOffset() int64 { return 0 }

func (l *repeatingLog) HighWatermark() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.repeatEnd + int64(len(l.fresh))
}

func (l *repeatingLog) EndOffset() int64 { return l.HighWatermark() }

func (l *repeatingLog) EndOffsetForEpoch(epoch int32) (int32, int64) {
	return min(epoch, 0), l.EndOffset()
}

func (l *repeatingLog) Watch() (<-chan struct{}, func()) { return l.changed, func() {} }

// Read appends the batches starting at offset to buf, and stamps each copy with its offset.
func (l *repeatingLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if offset > l.repeatEnd+int64(len(l.fresh)) {
		return buf, segstore.ErrOffsetOutOfRange
	}
	begin := len(buf)
	for offset < l.repeatEnd+int64(len(l.fresh)) {
		var b []byte
		first := offset
		next := offset + 1
		if offset < l.repeatEnd {
			n := offset / l.batchRecords
			b = l.batches[n%int64(len(l.batches))]
			first = n * l.batchRecords
			next = (n + 1) * l.batchRecords
		} else {
			b = l.fresh[offset-l.repeatEnd]
		}
		if at := len(buf); at > begin && at-begin+len(b) > maxSize {
			break
		}
		at := len(buf)
		buf = append(buf, b...)
		batch.Stamp(buf[at:], first, 0)
		offset = next
	}
	return buf, nil
}

// append appends a batch with one new record.
func (l *repeatingLog) append(now time.Time) error {
	builder := batch.NewBuilder(metadata.CodecGzip)
	r := batch.Record{Timestamp: now.UnixMilli(), Key: []byte("plant/alarm"), Value: []byte(`{"alarm":"overheated","celsius":97.3}`)}
	if _, err := builder.Append(&r); err != nil {
		return err
	}
	b, err := builder.AppendTo(nil, batch.NoProducer)
	if err != nil {
		return err
	}
	l.mu.Lock()
	l.fresh = append(l.fresh, b)
	l.mu.Unlock()
	chans.Wake(l.changed)
	return nil
}
