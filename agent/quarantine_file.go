package agent

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
)

const (
	batchSuffix  = ".batch"
	reasonSuffix = ".json"
	// noLast is quarantineName.last of a log.
	noLast = -1
	// repeatsMax is the length of quarantineFile.newest. After a power cut the drain may add the last batch of
	// each of its flows again (see drain.Flow).
	repeatsMax = 16
	// reasonInterval is how often an unchanged reason is written again, with the current time.
	reasonInterval = time.Hour
)

// quarantineName is the parsed name of a batch file. The files of a partition are in the order of major and minor:
// first the single batches, then the logs.
type quarantineName struct {
	partition    metadata.PartitionID
	major, minor int64 // 7 and 2 for log 7.2; 0 and the first offset for a single batch
	last         int64 // the last offset of a single batch; noLast for a log
}

func (n *quarantineName) isSingle() bool { return n.last != noLast }

func (n *quarantineName) compare(o *quarantineName) int {
	return cmp.Or(cmp.Compare(n.major, o.major), cmp.Compare(n.minor, o.minor))
}

func (n *quarantineName) name() string {
	s := fmt.Sprintf("%s-%d", n.partition.Stream, n.partition.Partition)
	switch {
	case n.isSingle():
		return fmt.Sprintf("%s-%d-%d", s, n.minor, n.last)
	case n.minor == 0:
		return fmt.Sprintf("%s@%d", s, n.major)
	}
	return fmt.Sprintf("%s@%d.%d", s, n.major, n.minor)
}

// parseFileName parses the name of a batch file.
func parseFileName(name string) (*quarantineFile, bool) {
	name, ok := strings.CutSuffix(name, batchSuffix)
	partition, number, isLog := strings.Cut(name, "@")
	words := strings.Split(partition, "-")
	f := &quarantineFile{quarantineName: quarantineName{last: noLast}}
	numbers := []*int64{&f.minor, &f.last}
	if isLog {
		major, minor, _ := strings.Cut(number, ".")
		words = append(words, major, cmp.Or(minor, "0"))
		numbers = []*int64{&f.major, &f.minor}
	}
	n := len(words) - 3
	if !ok || n < 1 {
		return nil, false
	}
	for i, at := range numbers {
		var err error
		if *at, err = strconv.ParseInt(words[n+1+i], 10, 64); err != nil || *at < 0 {
			return nil, false
		}
	}
	p, err := strconv.ParseInt(words[n], 10, 32)
	f.partition = metadata.PartitionID{Stream: strings.Join(words[:n], "-"), Partition: int32(p)}
	return f, err == nil && (isLog || f.last >= f.minor)
}

// quarantineFile describes a batch file.
type quarantineFile struct {
	quarantineName
	isOpen  bool // a log that this process has begun, and appends to
	bytes   int64
	records int64
	reasons []status.Refusal // the latest last
	written status.Refusal   // the last reason in the .json file; only if isOpen
	first   batchMark
	newest  []batchMark // the last batches, repeatsMax at most
}

// batchMark identifies a batch.
type batchMark struct {
	offset int64
	crc    uint32
	at     int64 // position in the file
}

// lastRefusal returns the time of the last refusal, or zero if it is not known.
func (f *quarantineFile) lastRefusal() time.Time {
	if len(f.reasons) == 0 {
		return time.Time{}
	}
	return f.reasons[len(f.reasons)-1].Last
}

// refusalReason is the reason of a refusal in a .json file. The .json file of a log has one for each change of the reason.
type refusalReason struct {
	Stream      string    `json:"stream"`
	Partition   int32     `json:"partition"`
	FirstOffset int64     `json:"first_offset"`
	LastOffset  int64     `json:"last_offset"`
	Reason      string    `json:"reason"`
	Detail      string    `json:"detail"`
	Time        time.Time `json:"time"`
	// At is the position of the first batch with this reason in the log.
	At int64 `json:"position,omitempty"`
}

func (f *quarantineFile) encodeReason(p *drain.Poison) []byte {
	b, err := json.Marshal(refusalReason{p.Partition.Stream, p.Partition.Partition, p.FirstOffset, p.LastOffset, p.Reason, p.Detail, p.Time, f.bytes})
	if err != nil { // impossible: the struct has only plain fields
		panic("encoding a refusalReason: " + err.Error())
	}
	return append(b, '\n')
}

// needsReason reports whether the reason of p has to be written to the .json file.
func (f *quarantineFile) needsReason(p *drain.Poison) bool {
	return f.written.Reason != p.Reason || p.Time.Sub(f.written.Last).Abs() >= reasonInterval
}

// add updates the description after p was written.
func (f *quarantineFile) add(p *drain.Poison) {
	if f.needsReason(p) {
		f.written = status.Refusal{Reason: p.Reason, Last: p.Time}
	}
	h, _ := batch.ParseHeader(p.Batch)
	f.count(&h, p.LastOffset-p.FirstOffset+1, &refusalReason{Reason: p.Reason, Detail: p.Detail, Time: p.Time})
	f.bytes += int64(len(p.Batch))
}

// count adds the next batch to the description.
func (f *quarantineFile) count(h *batch.Header, records int64, reason *refusalReason) {
	m := batchMark{h.BaseOffset, h.CRC, f.bytes}
	if m.at == 0 {
		f.first = m
	}
	f.newest = append(f.newest[max(0, len(f.newest)-repeatsMax+1):], m)
	f.records += records
	f.reasons = status.AddRefusal(f.reasons, status.Refusal{Reason: reason.Reason, Detail: reason.Detail, Records: records, Last: reason.Time})
}

// read fills in the description of a file that another process has written.
func (q *quarantine) read(f *quarantineFile) error {
	reasons, err := q.readReasons(f)
	if err != nil {
		return err
	}
	file, err := q.fs.OpenRead(q.path(f.name() + batchSuffix))
	if err != nil {
		return err
	}
	defer file.Close()
	size := q.sizes[f.name()+batchSuffix]
	if f.isSingle() { // the batch may be damaged, so the number of records is taken from the name
		var h batch.Header
		err := eachBatch(file, 0, size, func(_ int64, first *batch.Header) bool { h = *first; return false })
		f.count(&h, f.last-f.minor+1, &reasons[0])
		f.bytes = size
		return err
	}
	end, err := endOf(file, size)
	if err != nil {
		return err
	}
	return eachBatch(file, 0, end, func(at int64, h *batch.Header) bool {
		for len(reasons) > 1 && reasons[1].At <= at {
			reasons = reasons[1:]
		}
		if f.bytes = at; !h.Control() {
			f.count(h, int64(h.Count), &reasons[0])
		} else if at == 0 {
			f.first = batchMark{h.BaseOffset, h.CRC, at}
		}
		f.bytes += int64(h.Size())
		return true
	})
}

// endOf returns the position behind the last whole batch of a log. A batch that was cut off by a power failure can
// be ignored: the drain's cursor has not moved past it, so it is added again.
func endOf(file vfs.File, size int64) (end int64, err error) {
	last := int64(-1)
	err = eachBatch(file, 0, size, func(at int64, h *batch.Header) bool {
		last, end = at, at+int64(h.Size())
		return true
	})
	if err != nil || last < 0 {
		return 0, err
	}
	b, err := readBatch(file, last)
	if err != nil {
		return 0, err
	}
	if _, err := batch.Verify(b); err != nil {
		end = last
	}
	return end, nil
}

// readReasons returns the reasons in a .json file. If there are none, it returns one that is "unknown".
func (q *quarantine) readReasons(f *quarantineFile) (all []refusalReason, err error) {
	name := f.name() + reasonSuffix
	b, err := q.readFile(name)
	if err != nil {
		return nil, err
	}
	for d := json.NewDecoder(bytes.NewReader(b)); ; {
		var v refusalReason
		if d.Decode(&v) != nil {
			break // the end of the file, or of its readable part after a power failure
		}
		all = append(all, v)
	}
	if len(all) == 0 {
		all = append(all, refusalReason{Reason: "unknown"})
	}
	return all, nil
}

// readFile returns the content of a file, or nil if there is no such file.
func (q *quarantine) readFile(name string) ([]byte, error) {
	if q.sizes[name] == 0 {
		return nil, nil
	}
	file, err := q.fs.OpenRead(q.path(name))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	b := make([]byte, min(q.sizes[name], quarantineBytesMax))
	_, err = file.ReadAt(b, 0)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return b, err
}

// readAhead is the buffer size for reading the headers of a log.
const readAhead = 64 << 10

// eachBatch calls do with the position and header of each whole batch in a file, until do returns false.
func eachBatch(file vfs.File, at, end int64, do func(at int64, h *batch.Header) bool) error {
	r := bufio.NewReaderSize(io.NewSectionReader(file, at, end-at), readAhead)
	for {
		b, err := r.Peek(batch.HeaderLen)
		if err != nil {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		h, err := batch.ParseHeader(b)
		if err != nil || at+int64(h.Size()) > end || h.CheckProduced() != nil && !h.Control() {
			return nil
		}
		if !do(at, &h) {
			return nil
		}
		if _, err := r.Discard(h.Size()); err != nil {
			return err
		}
		at += int64(h.Size())
	}
}

// keyOf returns the key of the last record in a file, or "" if it can't be read. The key is the device's topic, unless
// a route sets another one.
func (q *quarantine) keyOf(f *quarantineFile) (key string) {
	r, err := q.lastRecord(f)
	if err != nil {
		return ""
	}
	return string(r.Key)
}

// lastRecord reads the last record of a file.
func (q *quarantine) lastRecord(f *quarantineFile) (last batch.Record, err error) {
	if len(f.newest) == 0 {
		return last, io.EOF
	}
	b, err := q.batchAt(f, f.newest[len(f.newest)-1].at)
	if err != nil {
		return last, err
	}
	for r, err := range batch.Records(b, batch.DecodedBytesMax) {
		if err != nil {
			return last, err
		}
		last = r
	}
	return last, nil
}

// batchAt reads the batch at a position.
func (q *quarantine) batchAt(f *quarantineFile, at int64) ([]byte, error) {
	file, err := q.fs.OpenRead(q.path(f.name() + batchSuffix))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return readBatch(file, at)
}

func readBatch(file vfs.File, at int64) ([]byte, error) {
	b := make([]byte, batch.HeaderLen)
	if _, err := file.ReadAt(b, at); err != nil {
		return nil, err
	}
	h, err := batch.ParseHeader(b)
	if err != nil {
		return nil, err
	}
	if h.Size() > batch.BuilderBytesMax {
		return nil, fmt.Errorf("%w: %d bytes", batch.ErrTooLarge, h.Size())
	}
	b = slices.Grow(b, h.Size()-len(b))[:h.Size()]
	_, err = file.ReadAt(b, at)
	return b, err
}
