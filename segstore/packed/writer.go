package packed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// Limits tells a Writer when a block or the file is full. A single batch may exceed both sizes.
type Limits struct {
	FileBytes  int64
	BlockBytes int   // uncompressed
	BlockAge   int64 // maximum difference in age between the batches of a block, in ms
}

// Writer writes one packed file. It keeps one block and the index in memory.
type Writer struct {
	w      io.WriterAt
	codec  *Codec
	limits Limits
	header Header
	index  []byte

	block    Block  // the open block
	raw      []byte // the open block's batches
	spans    []Span // the open block's spans
	firstAge int64  // age of the open block's first batch
	encoded  []byte
}

// ErrFileFull means that a batch would make the file exceed its size limit. The batch should go into the next
// file.
var ErrFileFull = errors.New("the packed file is full")

// NewWriter returns a Writer for an empty file.
func NewWriter(w io.WriterAt, c *Codec, id Identity, limits Limits) *Writer {
	return &Writer{w: w, codec: c, limits: limits, header: Header{Identity: id, IndexPos: HeaderLen}}
}

// Add appends one whole batch, which must start at the offset where the previous one ended. age is the age of
// the store in ms when the batch was committed, or slightly later. Consecutive batches with the same arrival
// share a span.
//
// If Add returns [ErrFileFull], nothing was added and the caller should complete the file with Finish. After
// any other error the file is unusable. Those errors wrap one of package batch's errors if the batch is
// invalid, report a gap between offsets, or come from the underlying writer.
func (w *Writer) Add(encoded []byte, age int64, arrival segment.Arrival) error {
	h, err := batch.ParseHeader(encoded)
	first := w.header.RawBytes == 0
	switch {
	case err != nil:
		return err
	case h.Size() != len(encoded) || len(encoded) > maxBlockBytes:
		return fmt.Errorf("batch at offset %d: %d bytes are not exactly one batch: %w", h.BaseOffset, len(encoded), batch.ErrMalformed)
	case !first && h.BaseOffset != w.header.Next:
		return fmt.Errorf("the batch starts at offset %d, want %d", h.BaseOffset, w.header.Next)
	}
	if len(w.raw)+len(encoded) > w.limits.BlockBytes || age-w.firstAge > w.limits.BlockAge {
		if err := w.flush(); err != nil {
			return err
		}
	}
	if !first && !w.hasSpace(len(encoded)) {
		return ErrFileFull
	}
	if first {
		w.header.First = h.BaseOffset
	}
	if len(w.raw) == 0 {
		w.block = Block{First: h.BaseOffset, Age: age}
		w.firstAge = age
	}
	w.raw = append(w.raw, encoded...)
	if n := len(w.spans); n == 0 || w.spans[n-1].Arrival != arrival {
		w.spans = append(w.spans, Span{Arrival: arrival})
	}
	w.spans[len(w.spans)-1].Next = h.NextOffset()
	w.block.Next = h.NextOffset()
	w.block.Age = max(w.block.Age, age)
	w.block.Times = w.block.Times.Add(BatchTimes(&h))
	w.header.Next = h.NextOffset()
	w.header.LastEpoch = h.LeaderEpoch
	w.header.RawBytes += int64(len(encoded))
	return nil
}

// BatchTimes returns the Times of a batch.
func BatchTimes(h *batch.Header) segment.Times {
	t := segment.LatestTime(h.MaxTimestamp)
	if h.ClockUnset() { // readers correct the timestamp later
		t |= segment.TimesUnknown
	}
	return t
}

// hasSpace reports whether n more bytes can be added to the open block without exceeding the file's limits,
// even if they are incompressible.
func (w *Writer) hasSpace(n int) bool {
	open := blockHeaderLen + indexEntryLen + int64(len(w.spans)+1)*maxSpanLen + maxCompressedLen(int64(len(w.raw)+n))
	return w.header.Size()+open <= w.limits.FileBytes && w.header.Blocks < maxBlocks
}

// flush compresses and writes the open block, if there is one.
func (w *Writer) flush() error {
	if len(w.raw) == 0 {
		return nil
	}
	h := &w.header
	b := &w.block
	w.encoded = append(w.encoded[:0], make([]byte, blockHeaderLen)...)
	w.encoded = appendSpans(w.encoded, b.First, w.spans)
	w.encoded = w.codec.compress(w.encoded, w.raw)
	data := w.encoded[blockHeaderLen:]
	b.Pos = h.IndexPos
	b.Len = uint32(len(data))
	b.RawLen = uint32(len(w.raw))
	entry := appendFixed(nil, b)
	binary.BigEndian.AppendUint32(append(append(w.encoded[:0], blockMagic...), entry...), h.checksum(entry, data))
	if _, err := w.w.WriteAt(w.encoded, int64(b.Pos)); err != nil {
		return err
	}
	if h.Blocks == 0 {
		h.OldestAge = b.Age
	}
	h.OldestAge = min(h.OldestAge, b.Age)
	h.NewestAge = max(h.NewestAge, b.Age)
	h.Times = h.Times.Add(b.Times)
	h.IndexPos = uint32(b.end())
	h.Blocks++
	w.index = append(w.index, entry...)
	w.raw = w.raw[:0]
	w.spans = w.spans[:0]
	return nil
}

// Finish writes the last block, the index and both copies of the header. It does not sync the file. It fails
// if no batch was added; other errors come from the underlying writer.
func (w *Writer) Finish() (Header, error) {
	if w.header.RawBytes == 0 {
		return Header{}, errors.New("a packed file can't be empty")
	}
	if err := w.flush(); err != nil {
		return Header{}, err
	}
	w.header.IndexCRC = w.header.checksum(w.index)
	header := w.header.encode()
	if _, err := w.w.WriteAt(append(w.index, header...), int64(w.header.IndexPos)); err != nil {
		return Header{}, err
	}
	_, err := w.w.WriteAt(header, 0)
	return w.header, err
}

// BlockSize returns the number of bytes that batches would take up in a file as a single block.
func (c *Codec) BlockSize(batches []byte) int {
	return blockHeaderLen + indexEntryLen + len(c.compress(nil, batches))
}
