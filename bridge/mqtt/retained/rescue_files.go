package retained

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// rescueFiles is the directory that holds the rescued messages. The files are numbered and immutable. Each
// contains all ranges, and either all values or just those added since the previous file. A file consists of
// a rescueFile in MessagePack, followed by its CRC-32.
//
// The messages are not stored in the journal, because they are written while the journal is waiting for free
// space.
type rescueFiles struct {
	dir   string
	names []string // oldest first
	last  uint64   // number of the newest file
	bytes int      // total size on disk
}

// rescueFile is the content of one file.
type rescueFile struct {
	Store  segment.StoreID  `msgpack:"store"`
	Ranges []savedRange     `msgpack:"ranges"`
	Values map[string]value `msgpack:"values"` // by topic
}

// savedRange is the on-disk form of a rescuedRange.
type savedRange struct {
	Partition metadata.PartitionID `msgpack:"partition"`
	Log       uint32               `msgpack:"log"` // see segstore.Log.Number
	From      int64                `msgpack:"from"`
	To        int64                `msgpack:"to"`
	HasGap    bool                 `msgpack:"has_gap"`
}

// read calls fn for each file, oldest first. It skips unreadable files and returns their errors.
func (r *rescueFiles) read(fn func(*rescueFile)) error {
	entries, err := os.ReadDir(r.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		digits := strings.TrimSuffix(strings.TrimPrefix(e.Name(), "."), ".new")
		number, parseErr := strconv.ParseUint(digits, 10, 64)
		if parseErr != nil || e.IsDir() { // not ours
			continue
		}
		r.names = append(r.names, e.Name())
		r.last = max(r.last, number)
		if digits != e.Name() { // a temporary file that package atomicfile left behind in a power failure
			continue
		}
		f, readErr := readRescueFile(filepath.Join(r.dir, e.Name()))
		err = errors.Join(err, readErr)
		if readErr == nil {
			fn(f)
		}
	}
	return err
}

func readRescueFile(path string) (*rescueFile, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	end := len(b) - crc32.Size
	if end < 0 || crc32.ChecksumIEEE(b[:end]) != binary.BigEndian.Uint32(b[end:]) {
		return nil, fmt.Errorf("%s is corrupt: checksum mismatch", path)
	}
	var f rescueFile
	if err := msgpack.Unmarshal(b[:end], &f); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return &f, nil
}

// add durably writes the next file.
func (r *rescueFiles) add(f *rescueFile) error {
	b, err := msgpack.Marshal(f)
	if err != nil {
		return err
	}
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	if len(r.names) == 0 {
		if err := atomicfile.MkdirAll(r.dir, 0o700); err != nil {
			return err
		}
	}
	// The table needs space for the same messages, first in the journal and then in a packed file. This copy
	// must not use up that space.
	const copies = 3
	if free, err := vfs.OS.Free(r.dir); err == nil && free < copies*int64(len(b)) {
		return fmt.Errorf("the file system of %s has only %s free", r.dir, human.Bytes(free))
	}
	r.last++
	name := fmt.Sprintf("%020d", r.last)
	r.names = append(r.names, name) // the file may exist even if the write fails
	r.bytes += len(b) + vfs.PageSize
	return atomicfile.WriteBytes(filepath.Join(r.dir, name), b)
}

// replace writes a file that contains all values, unless there is nothing to save, and then removes the older
// files.
func (r *rescueFiles) replace(f *rescueFile) error {
	older := len(r.names)
	olderBytes := r.bytes
	if len(f.Ranges) > 0 {
		if err := r.add(f); err != nil && len(f.Values) > 0 { // failing to write only ranges must not keep obsolete files on a full disk
			return err
		}
	}
	for range older {
		if err := os.Remove(filepath.Join(r.dir, r.names[0])); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		r.names = r.names[1:]
	}
	r.bytes -= olderBytes
	if older == 0 {
		return nil
	}
	return atomicfile.SyncDir(r.dir)
}
