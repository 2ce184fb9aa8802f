package export

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"sync"
	"sync/atomic"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/drain"
	"cistern/bridge/record"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Destination is a gateway's [Importer]. It stores each record of another gateway's export exactly once. For
// each partition of an export it keeps an importNote in the store's State, in which it saves the logs' end
// offsets before appending a chunk. If the gateway fails during the append, the chunk is sent again, and the
// import skips the records that the logs already contain past those offsets.
//
// In a multi-gateway site the logs may be on other gateways, so the import appends all records of an
// interrupted chunk again. Consumers can recognize the duplicates by message.HeaderImported.
type Destination struct {
	Store    *segstore.Store
	Records  *ingest.Accumulator
	Stream   func(name string) metadata.StreamConfig // returns the zero value if there is no such stream
	IsOnSite bool

	lastImport string // key of the previous chunk's importNote; "" if that chunk failed or had been interrupted earlier
}

const (
	importKeyPrefix = "import/"
	// maxImportCheckpoints is the maximum number of checkpoints. The store's State can hold segstore.MaxStateKeys
	// keys.
	maxImportCheckpoints = 2048
	// maxImportEnds is the maximum number of offsets in a checkpoint. A stream with more partitions is
	// imported the same way as in a multi-gateway site.
	maxImportEnds = 128
)

// importCheckpoint records the progress of importing one partition of an export.
type importCheckpoint struct {
	Version uint8           `msgpack:"v"`    // 1
	Next    int64           `msgpack:"next"` // all records below this offset in the export have been acknowledged
	Ends    map[int32]int64 `msgpack:"ends"` // local end offsets before the last chunk, by partition; nil if unknown
}

// incoming is a chunk that is being imported.
type incoming struct {
	transfer.Chunk
	stream    metadata.StreamConfig
	stored    map[[sha256.Size]byte]bool // by record identity, whether the logs already contain it; nil if not checked
	hasStored bool                       // stored is true for at least one record
}

// CheckImportable returns an error if the records of a stream can't be imported into any gateway. That is
// only true of the command stream.
func CheckImportable(stream string) error {
	if metadata.Origin(stream) == metadata.CommandsStream { // its records also hold the downlink's position and the commands that are awaiting a delivery receipt
		return fmt.Errorf("stream %q contains commands to devices, which can't be imported: send them with `cistern send`", metadata.CommandsStream)
	}
	return nil
}

// Import implements [Importer]. The status server calls it with one chunk at a time.
//
// It returns an error if the stream does not exist here or fails [CheckImportable], or if the chunk is
// damaged. Errors from the store are passed on, such as [ingest.ErrTooLarge] for an oversized record.
func (d *Destination) Import(ctx context.Context, chunk transfer.Chunk) (t transfer.ImportResult, err error) {
	name := metadata.Origin(chunk.Partition.Stream) // parked records and orphaned streams go to the original stream
	if err := CheckImportable(name); err != nil {
		return t, err
	}
	in := incoming{Chunk: chunk, stream: d.Stream(name)}
	if in.stream.Partitions == 0 || metadata.IsReserved(name) {
		return t, fmt.Errorf("there is no stream %q here: declare it in the configuration ([[stream]] name = %q) and restart the gateway", name, name)
	}
	key := importKeyPrefix + chunk.Export + "/" + chunk.Partition.String()
	n, err := d.loadCheckpoint(key)
	if err != nil {
		return t, err
	}
	in.From = max(in.From, n.Next)
	if d.lastImport == key || n.Ends == nil {
		n.Ends = d.ends(in.stream)
	} else if err := d.findImported(ctx, &in, n.Ends); err != nil {
		return t, err
	}
	if err := d.Store.State().PutSync(key, n.encode()); err != nil {
		return t, err
	}
	d.lastImport = ""
	if t, err = d.appendChunk(ctx, &in); err != nil {
		return t, fmt.Errorf("chunk of %s: %w", chunk.Partition, err)
	}
	if !in.hasStored && t.Next > in.From { // otherwise the interrupted import may have stored records of the next chunk
		d.lastImport = key
	}
	n.Next = max(n.Next, t.Next)
	d.Store.State().Put(key, n.encode()) // becomes durable with the next chunk; until then, findImported finds these records
	return t, nil
}

// ends returns the end offsets of a stream's logs. It returns nil in a multi-gateway site, or if there are
// too many.
func (d *Destination) ends(s metadata.StreamConfig) map[int32]int64 {
	if d.IsOnSite || s.Partitions > maxImportEnds {
		return nil
	}
	ends := map[int32]int64{}
	for p := range s.Partitions {
		ends[p] = d.Store.Log(metadata.PartitionID{Stream: s.Name, Partition: p}).EndOffset()
	}
	return ends
}

// loadCheckpoint returns the checkpoint with the given key, or an empty one. If there are too many checkpoints to
// add another, it deletes those of other exports.
func (d *Destination) loadCheckpoint(key string) (n importCheckpoint, err error) {
	state := d.Store.State()
	if b := state.Get(key); b != nil {
		return n, msgpack.Unmarshal(b, &n)
	}
	if len(state.Keys(importKeyPrefix)) >= maxImportCheckpoints {
		_, err = state.Drop(importKeyPrefix, func(other string) bool { return path.Dir(path.Dir(other)) != path.Dir(path.Dir(key)) })
	}
	return n, err
}

func (n *importCheckpoint) encode() []byte {
	n.Version = 1
	b, err := msgpack.Marshal(n)
	if err != nil { // can't happen: the struct only has plain fields
		panic("encoding an import checkpoint: " + err.Error())
	}
	return b
}

// each calls do for each record in the chunk, with its local partition and a header that holds its origin.
// Records with the same key go to the same partition. r is only valid until do returns.
func (in *incoming) each(do func(r *batch.Record, p metadata.PartitionID, from batch.RecordHeader) error) (size, next int64, err error) {
	return eachRecord(in.Batches, func(r *batch.Record) error {
		p := metadata.PartitionID{Stream: in.stream.Name, Partition: in.Partition.Partition % in.stream.Partitions}
		if r.Key != nil {
			p.Partition = metadata.PartitionFor(r.Key, in.stream.Partitions)
		}
		from := fmt.Appendf(nil, "%s/%s/%d/%s", in.Origin.Site, in.Chunk.Partition, r.Offset, in.Origin.Gateway)
		return do(r, p, batch.RecordHeader{Key: record.HeaderImported, Value: from})
	})
}

// eachRecord verifies the batches in b and calls do for each record. The last batch may be truncated, unless
// it is also the first. It returns the size of the complete batches and the offset just past them.
func eachRecord(b []byte, do func(r *batch.Record) error) (size, next int64, err error) {
	for {
		one, _, err := batch.Next(b[size:])
		if err != nil && size > 0 {
			return size, next, nil // the next chunk starts with this batch
		}
		if err != nil {
			return 0, 0, err
		}
		h, err := batch.Verify(one)
		if err := cmp.Or(err, h.CheckProduced()); err != nil {
			return 0, 0, err
		}
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			if err == nil {
				err = do(&r)
			}
			if err != nil {
				return 0, 0, err
			}
		}
		size, next = size+int64(len(one)), h.NextOffset()
	}
}

// identity returns a hash that identifies a record. The origin is not enough, because different gateways may
// have the same name.
func identity(r *batch.Record, from batch.RecordHeader) [sha256.Size]byte {
	return sha256.Sum256(fmt.Appendf(nil, "%s %d %q %s", from.Value, r.Timestamp, r.Key, r.Value))
}

// findImported determines which records of a chunk the logs already contain past ends.
func (d *Destination) findImported(ctx context.Context, in *incoming, ends map[int32]int64) error {
	in.stored = map[[sha256.Size]byte]bool{}
	_, _, err := in.each(func(r *batch.Record, _ metadata.PartitionID, from batch.RecordHeader) error {
		if r.Offset >= in.From {
			in.stored[identity(r, from)] = false
		}
		return nil
	})
	if err != nil || len(in.stored) == 0 {
		return err
	}
	compare := func(r *batch.Record) error {
		if len(r.Headers) > 0 {
			id := identity(r, r.Headers[len(r.Headers)-1])
			if _, isInChunk := in.stored[id]; isInChunk {
				in.stored[id], in.hasStored = true, true
			}
		}
		return nil
	}
	for p, end := range ends {
		log := d.Store.Log(metadata.PartitionID{Stream: in.stream.Name, Partition: p})
		err := Read(ctx, log, drain.Range{From: end, To: log.HighWatermark()}, nil, metadata.CodecNone, func(frag *transfer.Fragment) error {
			if frag.Lost != "" {
				return nil
			}
			_, _, err := eachRecord(frag.Batches, compare)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// appendChunk appends the new records of a chunk in order, and waits until all are acknowledged. It keeps
// waiting even if ctx is canceled, because the next chunk will be compared against the logs.
func (d *Destination) appendChunk(ctx context.Context, in *incoming) (t transfer.ImportResult, err error) {
	var acks ackGroup
	ctx = ingest.Imported{Context: ctx}
	t.Bytes, t.Next, err = in.each(func(r *batch.Record, p metadata.PartitionID, from batch.RecordHeader) error {
		switch {
		case Covers(in.Drained, r.Offset):
			return nil
		case r.Offset < in.From || len(in.stored) > 0 && in.stored[identity(r, from)]:
			t.Before++
			return nil
		}
		if err := acks.failure(); err != nil { // a later record must not overtake one that failed
			return err
		}
		headers := r.Headers
		r.Headers = append(headers[:len(headers):len(headers)], from)
		acks.Add(1)
		err := d.Records.Append(ctx, p, r, &acks, 0)
		if errors.Is(err, ingest.ErrTooLarge) { // drop the origin but keep the header, which hides the record from subscribers
			r.Headers[len(headers)].Value = []byte{}
			err = d.Records.Append(ctx, p, r, &acks, 0)
		}
		if err != nil {
			acks.Done()
			return fmt.Errorf("offset %d: %w", r.Offset, err)
		}
		t.Records++
		return nil
	})
	acks.Wait()
	return t, cmp.Or(err, acks.failure())
}

// ackGroup waits until all appended records are acknowledged. It implements ingest.Completion.
type ackGroup struct {
	sync.WaitGroup
	failed atomic.Pointer[error]
}

func (c *ackGroup) Complete(_ uint64, _ int64, err error) bool {
	if err != nil {
		c.failed.CompareAndSwap(nil, &err)
	}
	c.Done()
	return false
}

func (c *ackGroup) Flush() {}

// failure returns the first error.
func (c *ackGroup) failure() error {
	if err := c.failed.Load(); err != nil {
		return *err
	}
	return nil
}
