package segstore

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"cistern/gossip/base/loglimit"
	"cistern/gossip/metadata"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// OpenDryRun opens the store in cfg.Dir like [Open], but on a file system that discards all writes, so it
// shows the outcome of recovery without modifying anything. running reports whether an agent currently has
// the store open. The errors are those of Open, except that there is no [ErrInUse].
func OpenDryRun(cfg Config) (s *Store, running bool, err error) { return openDryRun(vfs.OS, cfg) }

func openDryRun(fsys vfs.FS, cfg Config) (s *Store, running bool, err error) {
	dryRun := vfs.NewDryRun(fsys)
	cfg.FS = dryRun
	s, err = Open(cfg)
	return s, dryRun.WasLocked, err
}

// Inspector gives read-only access to a store's segments and packed files. It lives in this package because
// it runs the actual recovery steps, so it reports exactly the damage that Open would find.
type Inspector struct {
	store *Store // never opened; only its file-reading methods are used
	slots []slotInfo

	once  sync.Once
	names map[uint32]metadata.PartitionID // see Names
	live  map[uint64]bool                 // IDs of the segments that Open would keep; nil if Open would fail

	// InUse is set if an agent has the store open, in which case the newest segments may change while they
	// are being read.
	InUse bool
}

// SegmentSummary describes a segment file, based on its header and footer.
type SegmentSummary struct {
	File      string `json:"file"`
	Slot      uint32 `json:"slot"`
	Bytes     int64  `json:"bytes"`
	Lane      string `json:"lane,omitempty"`
	ID        uint64 `json:"id,omitempty"`
	FirstSeq  uint64 `json:"first_commit,omitempty"`
	LastSeq   uint64 `json:"last_commit,omitempty"` // sealed segments only
	AgeMillis int64  `json:"age_ms,omitempty"`      // sealed segments only: store age at the last commit
	State     string `json:"state"`                 // spare, sealed, open, damaged or freed (its records were repacked or have expired)
	Problem   string `json:"problem,omitempty"`
}

// Inspect returns an Inspector for the store in dir. It returns an error matching [ErrFormat] if this version
// cannot read the store. Other errors come from the file system.
func Inspect(dir string) (*Inspector, error) { return inspect(vfs.OS, dir) }

func inspect(fsys vfs.FS, dir string) (*Inspector, error) {
	cfg := Config{Dir: dir, FS: fsys}
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	if err := checkFormat(fsys, dir); err != nil {
		return nil, err
	}
	dryRun := vfs.NewDryRun(fsys)
	s := &Store{cfg: cfg, fs: dryRun, clock: storeClock{Clock: cfg.Clock}, log: cfg.Logger, limiter: loglimit.New(cfg.Logger)}
	n := &Inspector{store: s}
	if _, err := fsys.List(cfg.segmentDir()); err != nil && !n.hasManifest() { // a store that has lost all its segments still has a manifest
		return nil, fmt.Errorf("%s holds no store: %w", dir, err)
	}
	_, err := dryRun.Lock(filepath.Join(dir, lockFile))
	if err != nil {
		return nil, err
	}
	n.InUse = dryRun.WasLocked
	if s.id, _, err = s.storeOfFiles(); err != nil {
		return nil, err
	}
	if n.slots, err = s.listSlots(); err != nil {
		return nil, err
	}
	if err := s.findLanes(n.slots); err != nil {
		return nil, err
	}
	s.markUnusable(n.slots)
	slices.SortFunc(n.slots, func(a, b slotInfo) int {
		return cmp.Or(cmp.Compare(a.lane, b.lane), cmp.Compare(a.id, b.id), cmp.Compare(a.slot, b.slot))
	})
	return n, nil
}

func (in *Inspector) hasManifest() bool {
	names, err := in.store.fs.List(in.store.cfg.Dir)
	return err == nil && slices.Contains(names, manifestFile)
}

// Names maps the partition numbers used in frames to partitions, as Open would resolve them. The caller must
// not modify the map.
func (in *Inspector) Names() map[uint32]metadata.PartitionID {
	in.once.Do(func() {
		in.names = map[uint32]metadata.PartitionID{}
		s, _, err := openDryRun(in.store.cfg.FS, in.store.cfg)
		if err != nil {
			return
		}
		defer s.Close()
		in.live = map[uint64]bool{}
		for id := range s.segments.byID {
			in.live[id] = true
		}
		for ref, l := range s.refs {
			if id := l.Partition(); id.Stream != "" {
				in.names[ref] = id
			}
		}
	})
	return in.names
}

// Segments lists every segment file, sorted by lane and age.
func (in *Inspector) Segments() []SegmentSummary {
	in.Names()
	var out []SegmentSummary
	for _, f := range in.slots {
		s := SegmentSummary{File: slotName(f.slot), Slot: f.slot, Bytes: f.size, State: "open"}
		switch {
		case f.damaged != nil:
			s.State = "damaged"
			s.Problem = f.damaged.Error()
		case f.spare:
			s.State = "spare"
		case f.sealed && in.live != nil && !in.live[f.id]:
			s.State = "freed"
		case f.sealed:
			s.State = "sealed"
		}
		if f.id != 0 {
			s.ID = f.id
			s.FirstSeq = f.first
			s.LastSeq = f.last
			s.AgeMillis = f.age
			s.Lane = laneName(f.lane)
		}
		out = append(out, s)
	}
	return out
}

func laneName(i uint8) string {
	if int(i) < len(metadata.Lanes) {
		return metadata.Lanes[i]
	}
	return fmt.Sprintf("lane %d", i)
}

// Walk calls fn for every commit of the segment in a slot, and damaged for every gap between commits. It
// returns the first error from fn, or an error if the segment file does not exist or cannot be read.
func (in *Inspector) Walk(slot uint32, fn func(segment.Commit) error, damaged func(*segment.Damage)) error {
	i := slices.IndexFunc(in.slots, func(f slotInfo) bool { return f.slot == slot })
	if i < 0 {
		return fmt.Errorf("there is no segment file %s", slotName(slot))
	}
	if in.slots[i].spare {
		return nil
	}
	f := in.slots[i]
	seqEnd := uint64(0)
	if f.sealed {
		seqEnd = f.last + 1
	}
	_, _, err := in.store.scan(f.slot, seqEnd, fn, damaged)
	return err
}

// PackSummary describes a packed file, based on its header.
type PackSummary struct {
	File      string `json:"file"`
	Partition string `json:"partition,omitempty"`
	First     int64  `json:"first"`
	Last      int64  `json:"last"`
	Blocks    int    `json:"blocks"`
	Bytes     int64  `json:"bytes"`
	RawBytes  int64  `json:"raw_bytes"` // uncompressed size of the batches
	State     string `json:"state"`     // packed, damaged or patch (its records were lost locally and fetched from another replica)
	Problem   string `json:"problem,omitempty"`
}

// Packs lists the packed files, oldest first. It reads only their headers.
func (in *Inspector) Packs() (out []PackSummary) {
	for _, f := range in.store.foundPacks {
		s := PackSummary{File: f.name.String(), Bytes: f.size, State: "damaged"}
		if f.err != nil {
			s.Problem = f.err.Error()
			out = append(out, s)
			continue
		}
		s.First = f.First
		s.Last = f.Next - 1
		s.Blocks = int(f.Blocks)
		s.RawBytes = f.RawBytes
		s.Partition = fmt.Sprintf("partition number %d", f.Partition)
		if id, ok := in.Names()[f.Partition]; ok {
			s.Partition = id.String()
		}
		switch {
		case f.size < f.Size():
			s.Problem = fmt.Sprintf("it has only %d of %d bytes", f.size, f.Size())
		case f.IsPatch:
			s.State = "patch"
		default:
			s.State = "packed"
		}
		out = append(out, s)
	}
	return out
}

// WalkPack calls fn with each intact block of the packed file at path and the batches in that block. The file
// does not have to be in a data directory. WalkPack returns the file's header and, for each unreadable part,
// an error that names its offsets. err is the error from fn, or the reason the file cannot be read at all:
// [packed.ErrDamaged] or a file system error.
func WalkPack(path string, fn func(packed.Block, []byte) error) (h packed.Header, damage []error, err error) {
	err = withFile(vfs.OS, path, func(f vfs.File, size int64) error {
		if h, err = packed.ReadHeader(f, size); err != nil {
			return err
		}
		parts, err := checkPack(&h, f, &packed.Codec{}, fn)
		for _, d := range parts {
			damage = append(damage, d)
		}
		return err
	})
	return h, damage, err
}
