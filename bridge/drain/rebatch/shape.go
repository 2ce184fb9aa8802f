// Package rebatch makes pieces from stored batches. A piece is a batch as it is sent to the centre:
//
//   - the stored batch itself, without decompressing it
//   - a small stored batch, compressed with the codec of its stream
//   - several small stored batches, merged
//   - some records of a stored batch, if the centre accepts no more at once, or has the others
//   - any of these in another codec, with more headers in each record, with each value in an envelope, or with new
//     timestamps for some records: see [Times]
//
// [Shaper.Next] makes one piece. Batches that have to be decompressed are checked first:
//
//	stored:  [b0][b1][b2][b3, another leader epoch][b4, damaged][b5, too large]
//	pieces:  [b0 b1 b2]  [b3]  DamageError of b4  [first half of b5]  [second half]
//
// So a piece may begin and end inside stored batches. Its records have successive offsets.
//
// Records that were stored before the clock was set get correct times first: see [Shaper.Correct].
package rebatch

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Config of a Shaper.
type Config struct {
	// BootAt returns the time of a boot, in ms since 1970, or false if it is not known yet. It is called for
	// records that were stored before the clock was set. nil: no time is known.
	BootAt func(boot string) (unixMs int64, ok bool)

	// Now is used to detect corrected times in the future; nil: time.Now.
	Now func() time.Time

	Logger *slog.Logger // nil: no log
}

// Shaper makes pieces. It may be used by many goroutines. A nil Shaper corrects no times.
type Shaper struct {
	cfg     Config
	workers workers
	clocks  clocks

	loggedUnknown, loggedFuture atomic.Bool // reasons why times could not be corrected
}

// New returns a Shaper.
func New(c Config) *Shaper {
	if c.BootAt == nil {
		c.BootAt = func(string) (int64, bool) { return 0, false }
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	s := &Shaper{cfg: c, clocks: clocks{byID: map[batch.ClockID]clock{}}}
	s.workers.init()
	return s
}

// plain is used for a nil Shaper if a batch has to be built.
var plain = New(Config{})

// Options are the needs of one centre.
type Options struct {
	// Flow is the first part of the ids that Identified adds: "site/stream/partition/flow". Copies of a card
	// have different ones.
	Flow string
	// Identified adds the header message.HeaderID to every record.
	Identified bool

	// Merge says which stored batches become one piece.
	Merge Merge
	// From is the first offset of the piece, if the first batch of the run begins before it.
	From int64
	// RecordsMax and BytesMax limit the piece as it is sent; 0: no limit. A single record may be larger. If
	// only the headers of Identified, OwnTime and Times make it larger than BytesMax, they are left out.
	RecordsMax int32
	BytesMax   int
	// Codecs that the centre reads, the best first; nil: all. Every centre reads uncompressed
	// batches.
	Codecs []metadata.Codec
	// StreamCodec is the codec of the stream. A small batch that was stored uncompressed gets it: see batch.SmallBytes.
	StreamCodec metadata.Codec
	// Uncompressed leaves new batches uncompressed, for a reader that takes them apart again.
	Uncompressed bool
	// OwnTime adds the header message.HeaderTime to every record.
	OwnTime bool
	// Envelope puts each value into JSON with its topic, time and site: see envelope.
	Envelope bool
	// Times says which records keep their timestamps.
	Times Times

	omitsHeaders bool // the record has no room for added headers
}

// mustRebuild reports whether the records of a stored batch have to change, apart from their timestamps.
func (o *Options) mustRebuild(h *batch.Header) bool {
	return o.Identified || o.OwnTime || o.Envelope || o.From > h.BaseOffset || !o.reads(h.Codec()) ||
		o.RecordsMax > 0 && h.Count > o.RecordsMax || o.BytesMax > 0 && h.Size() > o.BytesMax
}

// needsCompression reports whether a stored batch is uncompressed only because it is small.
func (o *Options) needsCompression(h *batch.Header) bool {
	isSmall := h.Codec() == metadata.CodecNone && h.Size() <= batch.SmallBytes
	return isSmall && o.StreamCodec != metadata.CodecNone && !o.Uncompressed
}

// bytesMax returns the size limit of a new batch.
func (o *Options) bytesMax() int {
	if o.BytesMax > 0 {
		return min(o.BytesMax, builtBytesMax)
	}
	return builtBytesMax
}

func (o *Options) reads(c metadata.Codec) bool {
	return len(o.Codecs) == 0 || c == metadata.CodecNone || slices.Contains(o.Codecs, c)
}

func (o *Options) bestCodec() metadata.Codec {
	switch {
	case o.Uncompressed:
		return metadata.CodecNone
	case len(o.Codecs) == 0:
		return metadata.CodecGzip
	}
	return o.Codecs[0]
}

// Piece is one batch to send.
type Piece struct {
	Bytes  []byte       // a part of the run, or a new batch
	Header batch.Header // of Bytes; BaseOffset is the offset of the first record in the log
	Used   int          // size of the batches of the run that end with the piece or before
	Copied bool         // Bytes is in scratch, or in a larger buffer if it did not fit
	Stamps Stamps
}

// DamageError reports a damaged batch: its checksum is wrong, or its records can't be decoded. The batches before
// it are in earlier pieces.
type DamageError struct {
	FirstOffset, LastOffset int64 // of its records from Options.From on
	Err                     error
}

func (e *DamageError) Error() string { return e.Err.Error() }
func (e *DamageError) Unwrap() error { return e.Err }

// Next makes a piece from the batches at the start of run, which has whole stored batches in their order. The header
// of the first one must be valid. A new batch is built in scratch. A stored batch that needs no change is not checked,
// so the centre detects a damage. Any other batch gets a new CRC, so its stored one is verified first. If the first
// batch fails that check or can't be decoded, Next returns a *DamageError; a later one ends the piece.
func (s *Shaper) Next(run, scratch []byte, o Options) (Piece, error) {
	h, b, _, err := batch.Cut(run)
	if err != nil {
		return Piece{}, err
	}
	if o.From > h.LastOffset() {
		return Piece{}, fmt.Errorf("offset %d lies behind the batch of offsets %d to %d", o.From, h.BaseOffset, h.LastOffset())
	}
	s = cmp.Or(s, plain)
	stamps := s.storedStamps(b, &h, &o.Times)
	isRetimed := stamps.Retimed > 0 || !o.Times.keeps(h.MaxTimestamp)
	if isAlone := o.omitsHeaders && h.Count == 1; isAlone && isRetimed && !o.mustRebuild(&h) {
		// Compressed again, the record might no longer fit.
		return copied(scratch, b, moveTimes(&h, o.Times.Now-h.MaxTimestamp), len(b), stamps)
	}
	needed := isRetimed || o.mustRebuild(&h)
	if n := o.Span(run).Batches; n > 1 || needed || o.needsCompression(&h) {
		p, err := s.rebuild(run, scratch, n, &h, needed, &o)
		if err == errHeaders {
			o.Identified, o.OwnTime, o.omitsHeaders, o.RecordsMax = false, false, true, 1
			return s.Next(run, scratch, o)
		}
		if err != errVerbatim {
			return p, err
		}
	}
	return Piece{Bytes: b, Header: h, Used: len(b), Stamps: stamps}, nil
}

// copied returns a piece that is a copy of the batch b with a changed header. If no record is retimed, times that are not
// corrected yet can still be corrected later.
func copied(scratch, b []byte, change batch.Rewrite, used int, stamps Stamps) (Piece, error) {
	change.KeepClockUnset = stamps.Retimed == 0
	out, err := change.Apply(scratch[:0], b)
	if err != nil {
		return Piece{}, err
	}
	p := Piece{Bytes: out, Used: used, Copied: true, Stamps: stamps}
	p.Header, err = batch.ParseHeader(out)
	return p, err
}

// moveTimes returns the header change that moves all times of a batch with header h. The records don't change, since
// their times are relative to the header's base timestamp.
func moveTimes(h *batch.Header, shift int64) batch.Rewrite {
	base, latest := h.BaseTimestamp+shift, h.MaxTimestamp+shift
	return batch.Rewrite{
		BaseOffset: h.BaseOffset, LeaderEpoch: h.LeaderEpoch, Producer: h.Producer,
		BaseTimestamp: &base, MaxTimestamp: &latest,
	}
}
