package segstore

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Inspector reads a store's segments and patches. It writes nothing.
type Inspector struct {
	store *Store // not opened: only its methods for reading files are used
	slots []slotInfo

	once  sync.Once
	names map[uint32]metadata.PartitionID // see Names

	// InUse means that an agent has the store open. Then the newest segments
	// may change while they are read.
	InUse bool
}

// SegmentSummary describes a segment file by its header and footer.
type SegmentSummary struct {
	File      string `json:"file"`
	Slot      uint32 `json:"slot"`
	Bytes     int64  `json:"bytes"`
	Lane      string `json:"lane,omitempty"`
	ID        uint64 `json:"id,omitempty"`
	FirstSeq  uint64 `json:"first_commit,omitempty"`
	LastSeq   uint64 `json:"last_commit,omitempty"` // of sealed ones
	AgeMillis int64  `json:"age_ms,omitempty"`      // of sealed ones: store age at the last commit
	State     string `json:"state"`                 // spare, sealed, open or damaged
	Problem   string `json:"problem,omitempty"`
}

// Inspect returns an Inspector for the store in dir, or a *FormatError if this version can't read it.
func Inspect(dir string) (*Inspector, error) { return inspect(vfs.OS, dir) }

func inspect(fsys vfs.FS, dir string) (*Inspector, error) {
	cfg := Config{Dir: dir, FS: fsys}
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	if err := checkFormat(fsys, dir); err != nil {
		return nil, err
	}
	flash := &readOnly{FS: fsys}
	s := &Store{cfg: cfg, fs: flash, log: cfg.Logger}
	n := &Inspector{store: s}
	if _, err := fsys.List(cfg.segmentDir()); err != nil && !n.hasWitness() { // a store that has lost all segments has a witness
		return nil, fmt.Errorf("%s holds no store: %w", dir, err)
	}
	_, err := flash.Lock(filepath.Join(dir, lockFile))
	if err != nil {
		return nil, err
	}
	n.InUse = flash.locked
	if s.id, _, err = s.storeOfSegments(); err != nil {
		return nil, err
	}
	if n.slots, err = s.listSlots(); err != nil {
		return nil, err
	}
	s.findLanes(n.slots)
	s.findForeign(n.slots)
	slices.SortFunc(n.slots, func(a, b slotInfo) int {
		return cmp.Or(cmp.Compare(a.lane, b.lane), cmp.Compare(a.id, b.id), cmp.Compare(a.slot, b.slot))
	})
	return n, nil
}

func (n *Inspector) hasWitness() bool {
	names, err := n.store.fs.List(n.store.cfg.Dir)
	return err == nil && slices.Contains(names, witnessFile)
}

// Names returns the partition for each number in frames, as Open would find it. The caller must not
// change the map.
func (n *Inspector) Names() map[uint32]metadata.PartitionID {
	n.once.Do(func() {
		n.names = map[uint32]metadata.PartitionID{}
		s, _, err := openDryRun(n.store.cfg.FS, n.store.cfg)
		if err != nil {
			return
		}
		defer s.Close()
		for ref, g := range s.refs {
			if id := g.Partition(); id.Stream != "" {
				n.names[ref] = id
			}
		}
	})
	return n.names
}

// Segments lists every segment file, by lane and age.
func (n *Inspector) Segments() []SegmentSummary {
	var out []SegmentSummary
	for _, f := range n.slots {
		s := SegmentSummary{File: slotName(f.slot), Slot: f.slot, Bytes: f.size, State: "open"}
		switch {
		case f.damaged != nil:
			s.State, s.Problem = "damaged", f.damaged.Error()
		case f.spare:
			s.State = "spare"
		case f.sealed:
			s.State = "sealed"
		}
		if f.id != 0 {
			s.ID, s.FirstSeq, s.LastSeq, s.AgeMillis = f.id, f.first, f.last, f.age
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

// Walk calls fn for every commit of the segment in a slot, and damaged for every gap
// between commits.
func (n *Inspector) Walk(slot uint32, fn func(segment.Commit) error, damaged func(*segment.Damage)) error {
	i := slices.IndexFunc(n.slots, func(f slotInfo) bool { return f.slot == slot })
	if i < 0 {
		return fmt.Errorf("there is no segment file %s", slotName(slot))
	}
	if n.slots[i].spare {
		return nil
	}
	return n.walk(n.slots[i], fn, damaged)
}

func (n *Inspector) walk(f slotInfo, fn func(segment.Commit) error, damaged func(*segment.Damage)) error {
	seqEnd := uint64(0)
	if f.sealed {
		seqEnd = f.last + 1
	}
	_, _, err := n.store.scan(f.slot, seqEnd, fn, damaged)
	return err
}
