package export

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"cistern/bridge/transfer"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
)

// ChunkBytes is the maximum size of the batches in a Chunk. A larger batch gets a Chunk to itself.
const ChunkBytes = metadata.MaxBatchBytes

// Importer imports records into a gateway.
type Importer interface {
	// Import stores the complete batches at the start of a chunk, of which there must be at least one. It
	// returns once all records are acknowledged. After an error, some records may have been stored; if the
	// same chunk is sent again, Import recognizes and skips them.
	Import(ctx context.Context, c transfer.Chunk) (transfer.ImportResult, error)
}

// ErrDamaged is returned if a file does not match its checksum in the manifest.
var ErrDamaged = errors.New("the file is damaged: copy it again")

// verify checks all files.
func (m *Manifest) verify(fsys vfs.FS, dir string) error {
	for _, p := range m.Partitions {
		for _, f := range p.Files {
			if err := f.verify(fsys, dir); err != nil {
				return fmt.Errorf("%s: %w", f.Name, err)
			}
		}
	}
	return nil
}

// verify checks the file against its checksum. It reads from the device, not from the page cache.
func (f *File) verify(fsys vfs.FS, dir string) error {
	in, err := fsys.OpenRead(filepath.Join(dir, filepath.FromSlash(f.Name)))
	if err != nil {
		return err
	}
	defer in.Close()
	if err := in.DropCache(); err != nil {
		return err
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, io.NewSectionReader(in, 0, f.Bytes+1)); err != nil {
		return err
	}
	if hex.EncodeToString(sum.Sum(nil)) != f.SHA256 {
		return ErrDamaged
	}
	return nil
}

// progressName is the file next to the manifest that records the progress of an import, so that the import
// can be resumed, even into a different gateway.
const progressName = "import.json"

// progress is the content of that file.
type progress struct {
	Export     string           `json:"export"`
	Partitions map[string]int64 `json:"next_offsets"`
}

// Import imports the export in dir into a gateway, each partition in order. Each file is verified first. The
// callback is called with the result of each chunk. After an error, calling Import again resumes where it
// left off.
//
// It returns [ErrDamaged] if a file does not match its checksum, and [fs.ErrNotExist] if one is missing.
// Other errors come from the importer or the file system.
func Import(ctx context.Context, dir string, m *Manifest, to Importer, onChunk func(transfer.ImportResult)) error {
	done, path := progress{}, filepath.Join(dir, progressName)
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &done)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w; remove it if the export is imported into the same gateway", path, err)
	}
	if done.Export != m.ID || done.Partitions == nil {
		done = progress{m.ID, map[string]int64{}}
	}
	for _, p := range m.Partitions {
		name := p.ID().String()
		c := transfer.Chunk{Export: m.ID, Origin: m.Origin, Partition: p.ID(), From: done.Partitions[name], Drained: p.Drained}
		for _, f := range p.Files {
			err := f.importInto(ctx, dir, c, to, func(t transfer.ImportResult) {
				onChunk(t)
				done.Partitions[name] = max(done.Partitions[name], t.Next)
				b, _ := json.Marshal(done)                       // never fails
				_ = atomicfile.WriteBytes(path, append(b, '\n')) // if the directory is read-only, the gateway still recognizes the records
			})
			if err != nil {
				return fmt.Errorf("%s: %w", f.Name, err)
			}
		}
	}
	return nil
}

// importInto imports a file into a gateway, chunk by chunk.
func (f *File) importInto(ctx context.Context, dir string, c transfer.Chunk, to Importer, onChunk func(transfer.ImportResult)) error {
	if f.NextOffset <= c.From {
		onChunk(transfer.ImportResult{Bytes: f.Bytes, Before: f.Records})
		return nil
	}
	if err := f.verify(vfs.OS, dir); err != nil {
		return err
	}
	in, err := os.Open(filepath.Join(dir, filepath.FromSlash(f.Name)))
	if err != nil {
		return err
	}
	defer in.Close()
	buf := make([]byte, ChunkBytes)
	for pos := int64(0); pos < f.Bytes; {
		if c.Batches, err = readChunk(in, pos, buf); err != nil {
			return err
		}
		t, err := to.Import(ctx, c)
		if err != nil {
			return err
		}
		pos += t.Bytes
		onChunk(t)
	}
	return nil
}

// readChunk reads batches into buf, starting at pos. If the first batch is larger than buf, it returns that
// batch in a new buffer.
func readChunk(in io.ReaderAt, pos int64, buf []byte) ([]byte, error) {
	n, err := in.ReadAt(buf, pos)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if h, err := batch.ParseHeader(buf[:n]); err == nil && h.Size() > len(buf) && h.Size() <= metadata.MaxLargeBatchBytes {
		return readChunk(in, pos, make([]byte, h.Size()))
	}
	return buf[:n], nil
}
