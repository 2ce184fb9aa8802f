package rebatch

import (
	"errors"
	"io"
	"strconv"
	"sync"

	"cistern/bridge/record"
	"cistern/gossip/base/sched"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// plausibleFrom is the start of 2024, in Unix milliseconds. A clock that was set manually shows a later time.
// A record that has batch.HeaderClock and an earlier timestamp does not get record.HeaderTime.
const plausibleFrom = 1_704_067_200_000

// Limits for building batches.
const (
	MaxWorkers       = 2                     // maximum number of batches being built concurrently
	maxSectionBytes  = batch.MaxBuilderBytes // size limit of a stored batch after decompression
	maxBuiltBytes    = metadata.MaxBatchBytes
	maxRetainedBytes = 1 << 20 // largest buffer that an idle worker retains
	reserveDivisor   = 8       // 1/reserveDivisor of Options.MaxBytes is kept in reserve, since some records compress less well
)

var (
	errVerbatim = errors.New("the stored batch can be sent unchanged")
	errHeaders  = errors.New("a single record is too large with the headers that were added to it")
)

// worker holds the buffers for building a batch.
type worker struct {
	reader  batch.RawReader
	raw     batch.Raw
	builder batch.Builder
	first   int64  // offset of the first record
	maxSize int    // size limit of the batch before compression
	hasTime bool   // the records' stored timestamps are correct
	out     []byte // the finished batch

	// The original time of a record is its stored timestamp, or the device's time that has replaced it.
	original      int64   // that of raw
	isCorrect     bool    // original does not come from a clock that was not set
	originalTimes []int64 // that of each record that was added to builder
	deviceTimes   deviceTimes

	extra             [4]batch.RecordHeader
	id, time, arrival []byte // their values
	idPrefix          string // the same for all records, since they have one leader epoch

	envelopes envelopes
}

// workers is a pool of at most MaxWorkers workers, so that memory use does not depend on the number of
// partitions. Idle workers are garbage collected.
type workers struct {
	sem  chan struct{}
	pool sync.Pool
}

func (ws *workers) init() {
	ws.sem = make(chan struct{}, MaxWorkers)
	ws.pool.New = func() any { return &worker{} }
}

func (ws *workers) get() *worker {
	ws.sem <- struct{}{}
	return ws.pool.Get().(*worker)
}

func (ws *workers) put(w *worker) {
	w.builder.Reset()
	w.reader.Release(maxRetainedBytes)
	w.raw = batch.Raw{}
	if cap(w.out) > maxRetainedBytes {
		w.out = nil
	}
	if w.originalTimes = w.originalTimes[:0]; cap(w.originalTimes) > 2*MaxRecords {
		w.originalTimes = nil
	}
	w.deviceTimes.reset()
	if cap(w.envelopes.record) > maxRetainedBytes {
		w.envelopes = envelopes{}
	}
	ws.pool.Put(w)
	<-ws.sem
}

// rebuild builds a batch from up to n stored batches at the start of run, starting with the record at o.From.
// first is the header of the first stored batch, and needed is true if that batch must change. rebuild
// returns errVerbatim if the batch needs no change, can't be merged with the next one, and would not get
// smaller.
func (s *Shaper) rebuild(run, scratch []byte, n int, first *batch.Header, needed bool, o *Options) (OutBatch, error) {
	w := s.workers.get()
	defer s.workers.put(w)
	from := max(first.BaseOffset, o.From)
	w.first = from
	if o.IDs != nil {
		w.idPrefix = o.IDs(first.LeaderEpoch)
	}
	codec, level := o.compression(first, n)
	w.maxSize = maxSize(run[:first.Size()], codec, o.maxBytes())
	err := w.gather(run, n, o)
	optional := !needed && w.builder.Count() <= int(first.Count) && w.timeStats(&o.Times).Restamped == 0
	switch {
	case err != nil && (needed || errors.Is(err, batch.ErrChecksum)):
		return OutBatch{}, &DamageError{FirstOffset: from, LastOffset: first.LastOffset(), Err: err}
	case err != nil, optional && !o.needsCompression(first):
		return OutBatch{}, errVerbatim
	case w.builder.Count() == 0 && !o.omitsHeaders:
		return OutBatch{}, errHeaders
	}
	if first.ClockUnset() {
		w.builder.MarkClockUnset()
	}
	if err := w.finish(codec, level, o); err != nil {
		return OutBatch{}, err
	}
	if optional && len(w.out) >= first.Size() {
		return OutBatch{}, errVerbatim
	}
	batch.Stamp(w.out, from, first.LeaderEpoch)
	h, err := batch.ParseHeader(w.out)
	if err != nil {
		return OutBatch{}, err
	}
	end := o.endOf(&h)
	out, err := copyWithHeader(scratch, w.out, shiftTimestamps(&h, 0), usedBytes(run, end), w.timeStats(&o.Times))
	out.Header.LastOffsetDelta = int32(end - from - 1)
	out.DeviceTimes = w.deviceTimes.stats(w.originalTimes[:w.builder.Count()], o)
	return out, err
}

// usedBytes returns the total size of the contiguous batches at the start of run that end before offset next.
func usedBytes(run []byte, next int64) (used int) {
	for at := int64(-1); ; {
		h, err := batch.ParseHeader(run[used:])
		if err != nil {
			return used
		}
		contiguous := at < 0 || h.BaseOffset == at
		if !contiguous || h.NextOffset() > next {
			return used
		}
		used += h.Size()
		at = h.NextOffset()
	}
}

// compression returns the codec and gzip level (0 is the fastest) for a new batch that is built from n stored
// batches. h is the header of the first one.
func (o *Options) compression(h *batch.Header, n int) (codec metadata.Codec, level int) {
	codec = h.Codec()
	if o.needsCompression(h) {
		codec = o.StreamCodec
	}
	switch {
	case n > 1 && o.Merge.Thorough:
		return o.bestCodec(), thoroughLevel
	case n > 1:
		return o.bestCodec(), mergeLevel
	case o.Uncompressed, o.Envelope, !o.supportsCodec(codec):
		return o.bestCodec(), 0
	}
	return codec, 0
}

// maxSize converts limit, a size limit after compression, to a size limit before compression. It assumes the
// compression ratio of the stored batch b, but at least 1. If b consists of several gzip members or zstd
// frames, it only states the size of one of them, which may be 0.
func maxSize(b []byte, codec metadata.Codec, limit int) int {
	h, err := batch.ParseHeader(b)
	switch {
	case codec == metadata.CodecNone:
		return limit
	case err != nil || h.Codec() == metadata.CodecNone:
		return batch.MaxBuilderBytes // the compression ratio is not known
	}
	limit -= limit / reserveDivisor
	expected := int64(limit) * int64(batch.SectionSize(b)) / int64(len(b)-batch.HeaderLen+1)
	return int(min(max(expected, int64(limit)), batch.MaxBuilderBytes))
}

// gather adds the records of up to n stored batches to w's builder, until the outgoing batch is full. It only
// returns an error if the first batch is damaged. If a later one is damaged, it stops before that batch.
func (w *worker) gather(run []byte, n int, o *Options) error {
	var y sched.Yielder
	for i := range n {
		y.Yield()
		_, b, rest, err := batch.Cut(run)
		if err != nil {
			return err
		}
		if i == 1 {
			w.maxSize = o.Merge.maxBytes()
		}
		h, err := batch.Verify(b)
		if err == nil {
			err = h.CheckProduced()
		}
		whole := false
		if err == nil {
			whole, err = w.add(b, &h, o)
		}
		if err != nil && i == 0 {
			return err
		}
		if !whole {
			return nil
		}
		run = rest
	}
	return nil
}

// add adds the records of b, starting at o.From, and reports whether they all fit. If they don't, it adds as
// many as fit if b is the first batch, and none otherwise.
func (w *worker) add(b []byte, h *batch.Header, o *Options) (whole bool, err error) {
	if err := w.reader.Reset(b, maxSectionBytes); err != nil {
		return false, err
	}
	w.hasTime = !h.ClockUnset()
	before := w.builder.Count()
	for {
		if err := w.reader.Next(&w.raw); err != nil {
			if err == io.EOF {
				return true, nil
			}
			w.builder.Truncate(before)
			return false, err
		}
		if w.raw.Offset < o.From || o.skips(w.raw.Offset) {
			continue
		}
		w.setOriginalTime(o)
		if !w.append(o) {
			if before > 0 {
				w.builder.Truncate(before)
			}
			return false, nil
		}
		w.originalTimes = append(w.originalTimes, w.original)
	}
}

// setOriginalTime determines the original time of the record in w.raw.
func (w *worker) setOriginalTime(o *Options) {
	w.original = w.raw.Timestamp
	w.isCorrect = w.hasTime
	if o.DeviceTime == "" {
		return
	}
	var now int64
	if !w.hasTime { // next to a clock that is behind, every correct time would seem to be in the future
		now = o.Times.Now
	}
	original, isFromDevice := w.deviceTimes.read(&w.raw, o.DeviceTime, now)
	w.original = original
	w.isCorrect = w.hasTime || isFromDevice
}

// append adds the record in w.raw and reports whether it fit. The first record always fits.
func (w *worker) append(o *Options) bool {
	record := w.raw
	bare := w.raw
	if o.Envelope {
		record = w.envelopes.wrap(&w.raw, w.original, w.isCorrect)
	}
	record.Timestamp = o.Times.Sent(w.original)
	bare.Timestamp = record.Timestamp
	if w.builder.Count() > 0 {
		return (o.MaxRecords == 0 || w.raw.Offset-w.first < int64(o.MaxRecords)) && w.builder.AppendRaw(&record, w.headers(o), w.maxSize)
	}
	// The envelope of a multi-megabyte record does not fit in any batch. The record is then sent without it,
	// and the upstream may accept or reject it.
	return w.builder.AppendRaw(&record, w.headers(o), batch.MaxBuilderBytes) || w.builder.AppendRaw(&bare, w.headers(o), batch.MaxBuilderBytes)
}

var uncorrectedHeader = batch.RecordHeader{Key: record.HeaderUncorrected, Value: []byte("1")}

// headers returns the headers to add to the record in w.raw.
func (w *worker) headers(o *Options) []batch.RecordHeader {
	all := w.extra[:0]
	if o.IDs != nil {
		w.id = record.AppendID(w.id[:0], w.idPrefix, w.raw.Offset)
		all = append(all, batch.RecordHeader{Key: record.HeaderID, Value: w.id})
	}
	if o.DeviceTime != "" {
		w.arrival = strconv.AppendInt(w.arrival[:0], w.raw.Timestamp, 10)
		all = append(all, batch.RecordHeader{Key: record.HeaderArrival, Value: w.arrival})
	}
	if o.addsTime(w.original) && (w.isCorrect || w.original >= plausibleFrom) {
		if _, has := w.raw.Header(record.HeaderTime); !has {
			w.time = strconv.AppendInt(w.time[:0], w.original, 10)
			all = append(all, batch.RecordHeader{Key: record.HeaderTime, Value: w.time})
		}
	}
	if o.Uncorrected {
		all = append(all, uncorrectedHeader)
	}
	return all
}

// addsTime reports whether a record with this timestamp gets record.HeaderTime.
func (o *Options) addsTime(ts int64) bool {
	return o.OriginalTime || (!o.Times.keeps(ts) && !o.omitsHeaders)
}

// finish compresses the batch. If the result is too large, it drops the second half of the records and tries
// again. For a single record it tries the best codec and level, because lower levels don't compress base64 at
// all.
func (w *worker) finish(codec metadata.Codec, level int, o *Options) (err error) {
	for {
		w.builder.SetCodec(codec, level)
		w.out, err = w.builder.AppendTo(w.out[:0], batch.NoProducer)
		if err != nil || len(w.out) <= o.maxBytes() {
			return err
		}
		switch n := w.builder.Count(); {
		case n > 1:
			w.builder.Truncate(n / 2)
		case codec != o.bestCodec() || level != batch.MaxLevel:
			codec = o.bestCodec()
			level = batch.MaxLevel
		case o.addsHeaders() || o.addsTime(w.originalTimes[0]):
			return errHeaders
		default:
			return nil
		}
	}
}
