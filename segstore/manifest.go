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

// manifest is a small file next to the segments that records the last commit of each lane and the end offset
// of each log at that point. If the journal ends earlier, the disk has lost its tail, which could not be
// detected from the journal alone.
//
// The file has two halves, each holding a manifest, which are overwritten alternately. If a power failure
// tears one, Open uses the other.
type manifest struct {
	Version int             `msgpack:"version"` // Format of the data directory; every format must keep this field and the next
	Writer  string          `msgpack:"writer"`  // Config.Version of the last binary that set one
	Number  uint64          `msgpack:"number"`  // incremented for each manifest; odd numbers go in the second half
	Store   segment.StoreID `msgpack:"store"`
	Starts  uint64          `msgpack:"starts"`  // number of times the store has been opened
	Commits []uint64        `msgpack:"commits"` // last commit on disk, by lane
	Clean   bool            `msgpack:"clean"`   // the store was closed after these commits, and the journal has no others
	Logs    []logEnd        `msgpack:"logs"`

	// Repacking deletes slots, so slot numbers have gaps.
	Slots    int    `msgpack:"slots"`     // number of segment files
	NextSlot uint32 `msgpack:"next_slot"` // all slot numbers are below this
}

// logEnd identifies a log and its end offset.
type logEnd struct {
	_msgpack  struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Ref       uint32   `msgpack:"ref"`
	Stream    string   `msgpack:"stream"`
	Partition int32    `msgpack:"partition"`
	End       int64    `msgpack:"end"`
}

func (l *logEnd) id() metadata.PartitionID {
	return metadata.PartitionID{Stream: l.Stream, Partition: l.Partition}
}

const (
	manifestFile      = "manifest"
	manifestHeaderLen = 8 // length and CRC

	// The manifest is rewritten when the journal has grown by manifestGrowthFactor times the manifest's size, or by
	// 1/manifestStartDivisor of the bytes written since Open.
	manifestGrowthFactor = 64
	manifestStartDivisor = 16
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errNoManifest means that the manifest is missing or damaged.
var errNoManifest = errors.New("the journal has no valid manifest")

// encode returns the payload, prefixed with its length and CRC. The length is needed because the remains of
// an older, longer manifest may follow.
func (m *manifest) encode() ([]byte, error) {
	text, err := msgpack.Marshal(m)
	b := binary.BigEndian.AppendUint32(nil, uint32(len(text)))
	return append(binary.BigEndian.AppendUint32(b, crc32.Checksum(text, castagnoli)), text...), err
}

func parseManifest(b []byte) (*manifest, error) {
	w := &manifest{}
	n := int64(0)
	if len(b) >= manifestHeaderLen {
		n = int64(binary.BigEndian.Uint32(b)) // a 32-bit int could be negative
	}
	if n == 0 || n > int64(len(b)-manifestHeaderLen) || crc32.Checksum(b[manifestHeaderLen:][:n], castagnoli) != binary.BigEndian.Uint32(b[4:]) {
		return nil, fmt.Errorf("%w: the file is damaged", errNoManifest)
	}
	text := b[manifestHeaderLen:][:n]
	var mark struct { // the remaining fields may have different types in other formats
		Version int    `msgpack:"version"`
		Writer  string `msgpack:"writer"`
	}
	err := msgpack.Unmarshal(text, &mark)
	supported := err == nil && mark.Version == Format
	if !supported || msgpack.Unmarshal(text, w) != nil {
		return nil, &FormatError{Format: mark.Version, Writer: mark.Writer}
	}
	return w, nil
}

// readManifest reads the manifest. It returns errNoManifest if the file is missing or damaged, and a different
// error if it cannot be read right now.
func (s *Store) readManifest() (w *manifest, err error) {
	err = withFile(s.fs, filepath.Join(s.cfg.Dir, manifestFile), func(f vfs.File, size int64) error {
		half := size / 2
		if size%(2*segment.PageSize) > 0 {
			half = size // the file is truncated, so only the first half can be located
		}
		failure := errNoManifest
		for at := int64(0); at < size; at += half {
			b := make([]byte, min(half, maxManifest))
			_, err := f.ReadAt(b, at)
			x := &manifest{}
			if err == nil {
				x, err = parseManifest(b)
			}
			switch {
			case err == nil && (w == nil || x.Number > w.Number):
				w = x
			case errors.Is(err, errNoManifest):
				failure = err
			case err != nil && !provesDamage(err): // this half may be the newer one
				return err
			}
		}
		if w == nil {
			return failure
		}
		if half < size {
			s.manifestHalf = half
		}
		return nil
	})
	if errors.Is(err, fs.ErrNotExist) {
		err = errNoManifest
	}
	return w, err
}

// maxManifest is an upper bound on the size of a manifest, in bytes.
const maxManifest = MaxPartitions * 512

// writeManifest writes the end offset of every log and the last commit of each lane. isLast is set when the
// store is being closed.
func (s *Store) writeManifest(isLast bool) error {
	s.manifestMu.Lock()
	defer s.manifestMu.Unlock()
	if !isLast && s.closing.Load() {
		return nil
	}
	s.manifestNumber++
	s.bytesAtManifest = s.stats.bytesWritten.Load()
	// After a failed commit it is unknown where the logs end on disk, just as after a crash.
	clean := isLast && !slices.ContainsFunc(s.lanes, func(ln *lane) bool { return ln.inDoubt.Load() })
	w := manifest{Version: Format, Writer: s.writer, Number: s.manifestNumber, Store: s.id, Starts: s.incarnation, Clean: clean}
	w.Slots, w.NextSlot = s.pool.slotFiles()
	s.mu.RLock()
	w.Logs = slices.Clone(s.lostLogs)
	s.mu.RUnlock()
	for _, l := range s.Logs() {
		id := l.Partition()
		w.Logs = append(w.Logs, logEnd{Ref: l.ref, Stream: id.Stream, Partition: id.Partition, End: l.EndOffset()})
	}
	for _, ln := range s.lanes { // after the logs, so that these commits include all records counted above
		w.Commits = append(w.Commits, ln.syncedSeq.Load())
	}
	b, err := w.encode()
	if err != nil {
		return err
	}
	path := filepath.Join(s.cfg.Dir, manifestFile)
	if int64(len(b)) <= s.manifestHalf && s.writeOver(path, b, int64(w.Number%2)*s.manifestHalf) == nil {
		return nil
	}
	half := segment.PageAlign(2 * int64(len(b))) // leave space to grow
	file := make([]byte, 2*half)
	copy(file[int64(w.Number%2)*half:], b)
	if err = s.writeFile(path, file); err == nil {
		s.manifestHalf = half
		err = s.fs.SyncDir(s.cfg.Dir)
	}
	return err
}

// writeOver overwrites part of a file. A power failure may tear the write.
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

// updateManifest writes the manifest if there is a new stream, leader epoch or segment, or if the journal has
// grown enough. The manifest cannot prove the loss of records written after it.
func (s *Store) updateManifest() {
	s.manifestMu.Lock()
	written := s.stats.bytesWritten.Load()
	grown := written - s.bytesAtManifest
	enough := min(manifestGrowthFactor*s.manifestHalf, written/manifestStartDivisor)
	s.manifestMu.Unlock()
	if !s.manifestDue.Swap(false) && (grown == 0 || grown < enough) {
		return
	}
	if err := s.writeManifest(false); err != nil {
		s.log.Warn("failed to write the manifest", "error", err)
	}
}

// createTemp creates a temporary file, replacing one that a power failure or a failed attempt has left behind.
func createTemp(disk vfs.FS, path string) (vfs.File, error) {
	f, err := disk.Create(path)
	if !errors.Is(err, fs.ErrExist) {
		return f, err
	}
	if err := disk.Remove(path); err != nil {
		return nil, err
	}
	return disk.Create(path)
}

// writeFile creates or replaces a small file, using a temporary name until the contents are durable. The
// caller must sync the directory.
func (s *Store) writeFile(path string, data []byte) error {
	tmp := path + tmpSuffix
	f, err := createTemp(s.fs, tmp)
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
