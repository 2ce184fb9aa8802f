package vfstest

import (
	"errors"
	"io/fs"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
)

// ErrPowerCut is returned by all operations after the power cut.
var ErrPowerCut = errors.New("power cut")

// PowerCut is an in-memory file system that loses unsynced writes when the power is cut. CutAfter sets the
// moment of the cut, and Crash returns the file system as it is afterward:
//
//	p := vfstest.NewPowerCut()
//	p.CutAfter(17)
//	run(p) // until it gets ErrPowerCut
//	after := p.Crash(seed, vfstest.Tear{Sector: 512, Unsynced: vfstest.Mixed})
//	check(after)
//
// It guarantees only what package vfs assumes about devices. Tear selects how all other writes are lost. The
// same operations, seed and Tear always give the same result. Renames are atomic, as on any journaling file
// system, so after a crash a file has either its old or its new name.
type PowerCut struct {
	mu       sync.Mutex
	ops      int64  // number of mutating operations so far
	cutAfter int64  // number of mutating operations that succeed
	cutAt    string // the operation that was interrupted, or "" while the power is on
	before   func(op string, crash Crash)

	names   map[string]*inode // the names as processes see them
	durable map[string]*inode // the names as stored on the device
	changes []nameChange      // the changes that lead from durable to names, oldest first
	locks   map[string]bool
}

// capacity is the size of a PowerCut in bytes.
const capacity = 1 << 30

// NewPowerCut returns an empty file system in which only the root, "/", and the working directory, ".",
// exist.
func NewPowerCut() *PowerCut {
	return &PowerCut{
		cutAfter: math.MaxInt64,
		names:    map[string]*inode{},
		durable:  map[string]*inode{},
		locks:    map[string]bool{},
	}
}

// Ops returns the number of mutating operations so far, including the one that was interrupted. The mutating
// operations are create, rename, remove, write, sync, mkdir and syncdir.
func (p *PowerCut) Ops() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ops
}

// CutAfter cuts the power once Ops has reached n. The next mutating operation and every operation after it
// fail with [ErrPowerCut]. The first of them may still have reached the device, in part or in full.
func (p *PowerCut) CutAfter(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cutAfter = n
}

// CutAt describes the operation that was interrupted, for use in test messages. It returns "" while the power
// is on.
func (p *PowerCut) CutAt() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.cutAt
}

// Crash returns a possible state of the device after a power failure; see [PowerCut.Crash].
type Crash func(seed uint64, tear Tear) *PowerCut

// BeforeEach makes p call f before each mutating operation, so that a single run can test a power cut at
// every operation. f may call crash but must not use p.
func (p *PowerCut) BeforeEach(f func(op string, crash Crash)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.before = f
}

// mutate counts a mutating operation. If happens is true, the caller must perform the operation. If err is
// also non-nil, the power is cut during it.
func (p *PowerCut) mutate(op, name string) (happens bool, err error) {
	if err := p.powered(op, name); err != nil {
		return false, err
	}
	if p.before != nil {
		p.before(op+" "+name, p.crash)
	}
	if p.ops >= p.cutAfter {
		p.cutAt = op + " " + name
	}
	p.ops++
	return true, p.powered(op, name)
}

// powered returns ErrPowerCut if the power has been cut.
func (p *PowerCut) powered(op, name string) error {
	if p.cutAt == "" {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: ErrPowerCut}
}

// Outcome is what happens to unsynced changes in a crash.
type Outcome int

const (
	Lost  Outcome = iota // none reached the device
	Kept                 // all reached the device
	Mixed                // an arbitrary subset did: whole writes, some sectors of a write, or older versions of a sector
	Noisy                // like Mixed, but sectors may also contain random bytes
)

// Tear selects the kind of damage that a crash does.
type Tear struct {
	// Sector is the size of an atomic write in bytes, either 512 or 4096. The default is 512.
	Sector   int
	Unsynced Outcome
}

func (t Tear) sector() int {
	if t.Sector == 0 {
		return 512
	}
	return t.Sector
}

// Crash returns a possible state of the file system if the power were cut at this moment. It does not modify
// p, so it can be called with many seeds.
func (p *PowerCut) Crash(seed uint64, tear Tear) *PowerCut {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.crash(seed, tear)
}

// Same reports whether the devices of p and o have the same content, in which case a test needs to check only
// one of them. It is fast if both are crashes of the same file system.
func (p *PowerCut) Same(o *PowerCut) bool {
	samePage := func(a, b *page) bool {
		if a == nil || b == nil {
			return a == b
		}
		return a == b || *a == *b
	}
	return maps.EqualFunc(p.durable, o.durable, func(a, b *inode) bool {
		return a.isDir == b.isDir && a.device.size == b.device.size && slices.EqualFunc(a.device.pages, b.device.pages, samePage)
	})
}

func (p *PowerCut) crash(seed uint64, tear Tear) *PowerCut {
	rng := rand.New(rand.NewPCG(seed, uint64(tear.Unsynced)))
	after := NewPowerCut()
	names := p.crashNames(rng, tear.Unsynced)
	for _, name := range sortedNames(names) { // sorted, so that equal seeds give equal results
		node := names[name].crash(rng, tear)
		after.names[name] = node
		after.durable[name] = node
	}
	return after
}
