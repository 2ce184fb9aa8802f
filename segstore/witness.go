package segstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// witness is a small file beside the segments with the last commit of each lane, and where each
// log ended then. If the journal ends earlier, flash has lost its end: the journal alone can't
// show that.
//
// The file has two halves, each with a witness. They are overwritten in turn. If a power cut tears
// one, Open uses the other.
type witness struct {
	Version int    // the Format of the data folder. Every format keeps this field and the next one
	Writer  string // Config.Version of the last program that had one; "" before 0.9.0
	Number  uint64 // rises with each witness; odd ones are in the second half
	Store   segment.StoreID
	Starts  uint64   // how often the store was opened
	Commits []uint64 // by lane: the last one on flash
	Clean   bool     // the store was closed after that
	Logs    []logEnd

	// Repacking deletes slots, so their numbers have gaps. Format 1 has zeros here.
	Slots    int    // segment files
	NextSlot uint32 // their numbers are lower
}

// logEnd is a log with the offset at which it ended.
type logEnd struct {
	_msgpack  struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Ref       uint32
	Stream    string
	Partition int32
	End       int64
}

func (l *logEnd) id() metadata.PartitionID {
	return metadata.PartitionID{Stream: l.Stream, Partition: l.Partition}
}

const (
	witnessFile      = "witness"
	witnessHeaderLen = 8 // length and CRC

	// The witness is written again when the journal has grown by witnessShare times the size of the
	// witness, or by 1/witnessStartShare of the bytes that were written since the start.
	witnessShare      = 64
	witnessStartShare = 16
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errNoWitness means that the witness is missing or damaged.
var errNoWitness = errors.New("there is no witness of the journal's end")

// encode returns the length and the CRC of the text, then the text. The length is needed since a
// part of an older, longer witness may follow.
func (w *witness) encode() ([]byte, error) {
	text, err := msgpack.Marshal(w)
	b := binary.BigEndian.AppendUint32(nil, uint32(len(text)))
	return append(binary.BigEndian.AppendUint32(b, crc32.Checksum(text, castagnoli)), text...), err
}

func parseWitness(b []byte) (*witness, error) {
	w, n := &witness{}, int64(0)
	if len(b) >= witnessHeaderLen {
		n = int64(binary.BigEndian.Uint32(b)) // an int of 32 bits could be negative
	}
	if n == 0 || n > int64(len(b)-witnessHeaderLen) || crc32.Checksum(b[witnessHeaderLen:][:n], castagnoli) != binary.BigEndian.Uint32(b[4:]) {
		return nil, fmt.Errorf("%w: the file is damaged", errNoWitness)
	}
	text := b[witnessHeaderLen:][:n]
	var mark struct { // the other fields may have other types in another format
		Version int
		Writer  string
	}
	if msgpack.Unmarshal(text, &mark) != nil || mark.Version < formatMin || mark.Version > Format || msgpack.Unmarshal(text, w) != nil {
		return nil, &FormatError{Format: mark.Version, Writer: mark.Writer}
	}
	return w, nil
}

// readWitness returns errNoWitness if the file is missing or damaged, and other errors if
// it can't be read now.
func (s *Store) readWitness() (w *witness, err error) {
	err = readSlot(s.fs, filepath.Join(s.cfg.Dir, witnessFile), func(f vfs.File, size int64) error {
		half := size / 2
		if size%(2*segment.PageSize) > 0 {
			half = size // the file has lost its end: only the first witness can be found
		}
		failure := errNoWitness
		for at := int64(0); at < size; at += half {
			b := make([]byte, min(half, witnessMax))
			_, err := f.ReadAt(b, at)
			x := &witness{}
			if err == nil {
				x, err = parseWitness(b)
			}
			switch {
			case err == nil && (w == nil || x.Number > w.Number):
				w = x
			case errors.Is(err, errNoWitness):
				failure = err
			case err != nil && !provesDamage(err): // this half may be the newer one
				return err
			}
		}
		if w == nil {
			return failure
		}
		if half < size {
			s.witnessHalf = half
		}
		return nil
	})
	if errors.Is(err, fs.ErrNotExist) {
		err = errNoWitness
	}
	return w, err
}

// witnessMax is more than the largest size of a witness, in bytes.
const witnessMax = PartitionsMax * 512

// writeWitness writes the ends of all logs and the last commit of each lane. clean means that the
// store is closed.
func (s *Store) writeWitness(clean bool) error {
	s.witnessMu.Lock()
	defer s.witnessMu.Unlock()
	if !clean && s.closing.Load() {
		return nil
	}
	s.witnessNumber++
	s.witnessedBytes = s.stats.bytesWritten.Load()
	w := witness{Version: Format, Writer: s.writer, Number: s.witnessNumber, Store: s.id, Starts: s.incarnation, Clean: clean}
	w.Slots, w.NextSlot = s.pool.slotFiles()
	s.mu.RLock()
	w.Logs = slices.Clone(s.lostLogs)
	s.mu.RUnlock()
	for _, g := range s.Logs() {
		if !g.lane.isLatched.Load() { // after a failed commit its end on flash is unknown
			id := g.Partition()
			w.Logs = append(w.Logs, logEnd{Ref: g.ref, Stream: id.Stream, Partition: id.Partition, End: g.EndOffset()})
		}
	}
	for _, l := range s.lanes { // after the logs, so that these commits include the records counted there
		w.Commits = append(w.Commits, l.confirmed.Load())
	}
	b, err := w.encode()
	if err != nil {
		return err
	}
	path := filepath.Join(s.cfg.Dir, witnessFile)
	if int64(len(b)) <= s.witnessHalf && s.writeOver(path, b, int64(w.Number%2)*s.witnessHalf) == nil {
		return nil
	}
	half := segment.PageAlign(2 * int64(len(b))) // it may grow
	file := make([]byte, 2*half)
	copy(file[int64(w.Number%2)*half:], b)
	if err = s.writeFile(path, file); err == nil {
		s.witnessHalf = half
		err = s.fs.SyncDir(s.cfg.Dir)
	}
	return err
}

// writeOver overwrites a part of a file. A power cut may tear the write.
func (s *Store) writeOver(path string, data []byte, at int64) error {
	f, err := s.fs.Open(path)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, at)
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// updateWitness writes the witness if a stream, a leader epoch or a segment is new, or if the
// journal has grown by enough. The loss of later records can't be proven with it.
func (s *Store) updateWitness() {
	s.witnessMu.Lock()
	written := s.stats.bytesWritten.Load()
	grown, enough := written-s.witnessedBytes, min(witnessShare*s.witnessHalf, written/witnessStartShare)
	s.witnessMu.Unlock()
	if !s.witnessDue.Swap(false) && (grown == 0 || grown < enough) {
		return
	}
	if err := s.writeWitness(false); err != nil {
		s.log.Warn("the witness could not be written", "error", err)
	}
}

// writeFile makes or replaces a small file. It has a temporary name until its bytes are
// durable. The caller syncs the folder.
func (s *Store) writeFile(path string, data []byte) error {
	tmp := path + tmpSuffix
	f, err := s.fs.Create(tmp)
	if errors.Is(err, fs.ErrExist) { // left by a power cut
		if err = s.fs.Remove(tmp); err == nil {
			f, err = s.fs.Create(tmp)
		}
	}
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, 0)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = s.fs.Rename(tmp, path)
	}
	if err != nil {
		_ = s.fs.Remove(tmp) // if that fails, the next call removes it
	}
	return err
}
