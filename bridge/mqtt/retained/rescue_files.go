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

// rescueFiles is the directory with the rescued messages. The files are numbered, and never change. Each has all ranges, and
// either all values or those that were added since the previous file. A file is a rescueFile in MessagePack, followed by its CRC-32.
//
// They are not in the journal, since they are written while it waits for room.
type rescueFiles struct {
	dir   string
	names []string // oldest first
	last  uint64   // number of the newest file
	bytes int      // their size on disk
}

// rescueFile is the content of one file.
type rescueFile struct {
	Store  segment.StoreID
	Ranges []savedRange
	Values map[string]value // by topic
}

// savedRange is a rescuedRange in a file.
type savedRange struct {
	Partition metadata.PartitionID
	Log       uint32 // see segstore.Log.Number
	From, To  int64
	HasGap    bool
}

// read calls fn with each file, oldest first. It skips the files that can't be read, and returns their errors.
func (d *rescueFiles) read(fn func(*rescueFile)) error {
	entries, err := os.ReadDir(d.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		digits := strings.TrimSuffix(strings.TrimPrefix(e.Name(), "."), ".new")
		number, parseErr := strconv.ParseUint(digits, 10, 64)
		if parseErr != nil || e.IsDir() { // not ours
			continue
		}
		d.names, d.last = append(d.names, e.Name()), max(d.last, number)
		if digits != e.Name() { // a power cut has left a temporary file of package atomicfile
			continue
		}
		f, readErr := readRescueFile(filepath.Join(d.dir, e.Name()))
		if err = errors.Join(err, readErr); readErr == nil {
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
		return nil, fmt.Errorf("%s is damaged: wrong checksum", path)
	}
	var f rescueFile
	if err := msgpack.Unmarshal(b[:end], &f); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return &f, nil
}

// add writes the next file. It is durable on return.
func (d *rescueFiles) add(f *rescueFile) error {
	b, err := msgpack.Marshal(f)
	if err != nil {
		return err
	}
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	if len(d.names) == 0 {
		if err := atomicfile.MkdirAll(d.dir, 0o700); err != nil {
			return err
		}
	}
	// The table needs room for the same messages, in the journal and then in a pack. It must not lose it to their copy.
	const copies = 3
	if free, err := vfs.OS.Free(d.dir); err == nil && free < copies*int64(len(b)) {
		return fmt.Errorf("the file system of %s has only %s free", d.dir, human.Bytes(free))
	}
	d.last++
	name := fmt.Sprintf("%020d", d.last)
	d.names = append(d.names, name) // it may exist after an error too
	d.bytes += len(b) + vfs.PageSize
	return atomicfile.WriteBytes(filepath.Join(d.dir, name), b)
}

// replace writes a file with all values, unless there is nothing to save, and then removes the older files.
func (d *rescueFiles) replace(f *rescueFile) error {
	older, olderBytes := len(d.names), d.bytes
	if len(f.Ranges) > 0 {
		if err := d.add(f); err != nil && len(f.Values) > 0 { // ranges alone must not keep obsolete files on a full disk
			return err
		}
	}
	for range older {
		if err := os.Remove(filepath.Join(d.dir, d.names[0])); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		d.names = d.names[1:]
	}
	d.bytes -= olderBytes
	if older == 0 {
		return nil
	}
	return atomicfile.SyncDir(d.dir)
}
