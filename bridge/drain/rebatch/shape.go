// Package rebatch turns stored batches into outgoing batches, which are what is sent upstream. An outgoing
// batch is one of:
//
//   - a stored batch as is, without decompressing it
//   - a small stored batch, compressed with its stream's codec
//   - several small stored batches, merged
//   - some of the records of a stored batch, if the upstream can't accept them all at once or already has the
//     others
//   - any of these with a different codec, extra headers on each record, each value wrapped in an envelope,
//     or new timestamps for some records (see [Options.DeviceTime] and [Times])
//
// [Shaper.Next] builds one outgoing batch. Batches that have to be decompressed are verified first:
//
//	stored:    [b0][b1][b2][b3, another leader epoch][b4, damaged][b5, too large]
//	outgoing:  [b0 b1 b2]  [b3]  DamageError for b4  [first half of b5]  [second half]
//
// An outgoing batch may therefore start and end in the middle of stored batches. Its records have consecutive
// offsets, unless [Options.Skips] is set.
//
// Records that were stored before the clock was set have their timestamps corrected first; see
// [Shaper.Correct].
package rebatch

import (
	"cmp"
	"encoding/json/jsontext"
	"fmt"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Config configures a Shaper.
type Config struct {
	// BootAt returns the time of a boot in Unix milliseconds, or false if it is not known yet. It is called
	// for records that were stored before the clock was set. If it is nil, no boot time is known.
	BootAt func(boot string) (unixMs int64, ok bool)
}

// Shaper builds outgoing batches. It is safe for concurrent use. A nil Shaper works too, but does not correct
// timestamps.
type Shaper struct {
	cfg     Config
	workers workers
	clocks  clocks
}

// New returns a Shaper.
func New(c Config) *Shaper {
	if c.BootAt == nil {
		c.BootAt = func(string) (int64, bool) { return 0, false }
	}
	s := &Shaper{cfg: c, clocks: clocks{byID: map[batch.ClockID]clock{}}}
	s.workers.init()
	return s
}

// defaultShaper stands in for a nil Shaper when a batch has to be built.
var defaultShaper = New(Config{})

// IDs returns the prefix of the IDs of a log's records in a leader epoch; see record.AppendID.
type IDs func(epoch int32) (prefix string)

// Options describes the requirements of an upstream.
type Options struct {
	// IDs adds the header record.HeaderID to every record, unless it is nil.
	IDs IDs

	// Merge determines which stored batches are merged.
	Merge Merge
	// From is the first offset of the outgoing batch, if the first batch of the run starts before it.
	From int64
	// Skips reports whether to leave out the record at an offset. It may be nil, and must be false for the first record.
	// Such records count toward MaxRecords and the offsets in OutBatch.Header, but leave no gaps in OutBatch.Bytes.
	Skips func(offset int64) bool
	// MaxRecords and MaxBytes limit the outgoing batch as it is sent, and 0 means no limit. A single record
	// may exceed MaxBytes. If it only does so because of added headers, those are omitted.
	MaxRecords int32
	MaxBytes   int
	// ReportedMaxBytes is the limit that the upstream has stated, or 0. MaxBytes may be a lower guess.
	ReportedMaxBytes int
	// Codecs lists the codecs that the upstream supports, best first. nil means all of them. Every upstream
	// supports uncompressed batches.
	Codecs []metadata.Codec
	// StreamCodec is the stream's codec. It is applied to small batches that were stored uncompressed; see
	// batch.SmallBytes.
	StreamCodec metadata.Codec
	// Uncompressed leaves new batches uncompressed, for a sink that is going to unpack them anyway.
	Uncompressed bool
	// OriginalTime adds the header record.HeaderTime to every record.
	OriginalTime bool
	// Uncorrected adds the header record.HeaderUncorrected to every record.
	Uncorrected bool
	// Envelope wraps each value in a JSON object with its topic, time and site; see envelope.
	Envelope bool
	// DeviceTime is where a payload has the time that replaces its record's timestamp, or "". Every record then gets the
	// header record.HeaderArrival. See package devicetime.
	DeviceTime jsontext.Pointer
	// Times determines which records keep their timestamps, or the times that have replaced them.
	Times Times

	omitsHeaders bool // the record is too large for added headers
}

// mustRebuild reports whether the records of a stored batch have to change, apart from their timestamps.
func (o *Options) mustRebuild(h *batch.Header) bool {
	if o.addsHeaders() || o.Envelope || !o.supportsCodec(h.Codec()) {
		return true
	}
	for offset := h.BaseOffset; o.Skips != nil && offset < h.NextOffset(); offset++ {
		if o.Skips(offset) {
			return true
		}
	}
	startsInside := o.From > h.BaseOffset
	tooManyRecords := o.MaxRecords > 0 && h.Count > o.MaxRecords
	tooLarge := o.MaxBytes > 0 && h.Size() > o.MaxBytes
	return startsInside || tooManyRecords || tooLarge
}

// addsHeaders reports whether every record gets a header.
func (o *Options) addsHeaders() bool {
	addsTimes := o.OriginalTime || o.DeviceTime != ""
	return o.IDs != nil || o.Uncorrected || addsTimes
}

func (o *Options) skips(offset int64) bool { return o.Skips != nil && o.Skips(offset) }

// endOf returns the offset after the last record of a new batch.
func (o *Options) endOf(h *batch.Header) int64 {
	end := h.NextOffset()
	for offset := h.BaseOffset; o.Skips != nil && offset < end; offset++ {
		if o.Skips(offset) {
			end++
		}
	}
	return end
}

// needsCompression reports whether a stored batch is uncompressed only because it is small.
func (o *Options) needsCompression(h *batch.Header) bool {
	small := h.Codec() == metadata.CodecNone && h.Size() <= batch.SmallBytes
	return small && o.StreamCodec != metadata.CodecNone && !o.Uncompressed
}

// maxBytes returns the size limit of a new batch.
func (o *Options) maxBytes() int {
	if o.MaxBytes > 0 {
		return min(o.MaxBytes, maxBuiltBytes)
	}
	return maxBuiltBytes
}

func (o *Options) supportsCodec(c metadata.Codec) bool {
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

// OutBatch is an outgoing batch.
type OutBatch struct {
	Bytes     []byte       // a slice of the run, or a new batch
	Header    batch.Header // the header of Bytes; BaseOffset is the first record's offset in the log
	Used      int          // total size of the run's batches that end at or before the end of this one
	Copied    bool         // Bytes is in scratch, or in a larger buffer if it did not fit
	LacksID   bool         // it holds a single record, which is too large to take its ID
	TimeStats TimeStats

	DeviceTimes DeviceTimeStats
}

// DamageError reports a damaged batch, whose checksum is wrong or whose records can't be decoded. The batches
// before it were returned by earlier calls.
type DamageError struct {
	FirstOffset, LastOffset int64 // the range of its records, starting at Options.From
	Err                     error
}

func (e *DamageError) Error() string { return e.Err.Error() }
func (e *DamageError) Unwrap() error { return e.Err }

// Next builds an outgoing batch from the start of run, which must consist of complete stored batches in
// offset order. A new batch is built in scratch. A stored batch that needs no change is not verified, since
// the upstream will detect any damage. Every other batch gets a new CRC, so its stored CRC is verified first.
//
// Next returns a [*DamageError] if the first batch fails that check or can't be decoded; a later damaged
// batch just ends the outgoing one. It returns the error of [batch.Cut], such as [batch.ErrTruncated], if run
// does not start with a valid header, and an error if o.From is past the first batch.
func (s *Shaper) Next(run, scratch []byte, o Options) (OutBatch, error) {
	h, b, _, err := batch.Cut(run)
	if err != nil {
		return OutBatch{}, err
	}
	if o.From > h.LastOffset() {
		return OutBatch{}, fmt.Errorf("offset %d is past the batch of offsets %d to %d", o.From, h.BaseOffset, h.LastOffset())
	}
	s = cmp.Or(s, defaultShaper)
	stats := s.storedTimeStats(b, &h, &o.Times)
	restamped := stats.Restamped > 0 || !o.Times.keeps(h.MaxTimestamp)
	atSizeLimit := o.omitsHeaders && h.Count == 1
	if atSizeLimit && restamped && !o.mustRebuild(&h) {
		// If it were recompressed, the record might no longer fit.
		return copyWithHeader(scratch, b, shiftTimestamps(&h, o.Times.Now-h.MaxTimestamp), len(b), stats)
	}
	needed := restamped || o.mustRebuild(&h)
	if n := o.Span(run).Batches; n > 1 || needed || o.needsCompression(&h) {
		p, err := s.rebuild(run, scratch, n, &h, needed, &o)
		if err == errHeaders {
			return s.nextWithFewerHeaders(run, scratch, o)
		}
		if err != errVerbatim {
			return p, err
		}
	}
	return OutBatch{Bytes: b, Header: h, Used: len(b), TimeStats: stats}, nil
}

// nextWithFewerHeaders is Next for a record that is too large with the headers that o adds. The device's time goes first,
// and then all others.
func (s *Shaper) nextWithFewerHeaders(run, scratch []byte, o Options) (OutBatch, error) {
	o.MaxRecords = 1
	fewer := o
	fewer.DeviceTime = ""
	if o.DeviceTime == "" {
		fewer.IDs = nil
		fewer.OriginalTime = false
		fewer.Uncorrected = false
		fewer.omitsHeaders = true
	}
	p, err := s.Next(run, scratch, fewer)
	// If it does not fit even so, it is accepted only if the limit has been raised meanwhile.
	if err == nil && o.ReportedMaxBytes > 0 && len(p.Bytes) > o.ReportedMaxBytes {
		o.MaxBytes = 0
		o.ReportedMaxBytes = 0 // ends the recursion
		return s.Next(run, scratch, o)
	}
	p.LacksID = p.LacksID || (o.IDs != nil && fewer.IDs == nil)
	return p, err
}

// copyWithHeader returns a copy of batch b with a rewritten header. If no record is restamped, timestamps that have
// not been corrected yet can still be corrected later.
func copyWithHeader(scratch, b []byte, change batch.Rewrite, used int, stats TimeStats) (OutBatch, error) {
	change.KeepClockUnset = stats.Restamped == 0
	out, err := change.Apply(scratch[:0], b)
	if err != nil {
		return OutBatch{}, err
	}
	p := OutBatch{Bytes: out, Used: used, Copied: true, TimeStats: stats}
	p.Header, err = batch.ParseHeader(out)
	return p, err
}

// shiftTimestamps returns the header rewrite that shifts all timestamps of the batch with header h. The records
// don't change, because their timestamps are relative to the header's base timestamp.
func shiftTimestamps(h *batch.Header, shift int64) batch.Rewrite {
	base := h.BaseTimestamp + shift
	latest := h.MaxTimestamp + shift
	return batch.Rewrite{
		BaseOffset: h.BaseOffset, LeaderEpoch: h.LeaderEpoch, Producer: h.Producer,
		BaseTimestamp: &base, MaxTimestamp: &latest,
	}
}
