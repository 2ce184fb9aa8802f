package fullstack

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"

	"cistern/cross/sim/overlay"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// flushTimes has the longest flush of each kind of disk, from one with a protected cache to a worn SD card.
var flushTimes = []time.Duration{0, 5 * time.Millisecond, 50 * time.Millisecond, healthyFlushTime, 2 * time.Second}

// healthyFlushTime is the longest flush that does not make a disk count as slow.
const healthyFlushTime = 400 * time.Millisecond

// randomFlushTimes returns the longest flush of each gateway's disk. Half of the sites have disks of one kind.
func randomFlushTimes(r *rand.Rand, gateways int) []time.Duration {
	times := make([]time.Duration, gateways)
	isUniform := r.IntN(2) == 0
	for i := range times {
		times[i] = flushTimes[r.IntN(len(flushTimes))]
		if isUniform {
			times[i] = times[0]
		}
	}
	return times
}

func (o options) hasSlowDisk() bool { return slices.Max(o.flushTimes) > healthyFlushTime }

// slowestCommit is how long the disks can delay a record: its leader and a follower each finish one flush and make another.
func (o options) slowestCommit() time.Duration { return 4 * slices.Max(o.flushTimes) }

// freeze is the latest period during which something stands still. It ends by itself, because the goroutine that clears
// faults can be among those that it blocks.
type freeze struct{ span }

// begin starts or prolongs the freeze, and returns a function that waits for its end.
func (f *freeze) begin(d time.Duration) func() {
	if !f.isActive() {
		f.from = time.Now()
	}
	end := time.Now().Add(d)
	if end.After(f.to) {
		f.to = end
	}
	return func() { time.Sleep(time.Until(end)) }
}

func (f *freeze) remaining() time.Duration { return time.Until(f.to) }

func (f *freeze) isActive() bool { return f.remaining() > 0 }

func (f *freeze) wait() {
	for f.isActive() {
		time.Sleep(f.remaining())
	}
}

// stallDisk delays all flushes, as an SD card does while it collects garbage.
func (s *site) stallDisk(g *gateway, d time.Duration) func() {
	p := g.running()
	if p == nil {
		return nil
	}
	return p.stall.begin(d)
}

// pause stops a process, as SIGSTOP or swapping does. Its connections stay open.
func (s *site) pause(g *gateway, d time.Duration) func() {
	p := g.running()
	if p == nil {
		return nil
	}
	p.Stop()
	time.AfterFunc(d, func() {
		if g.process == p && !p.pause.isActive() {
			p.Continue()
		}
	})
	return p.pause.begin(d)
}

// setClockWrong steps a gateway's wall clock, by up to a minute, two days or ten years. The clock stays wrong.
func (s *site) setClockWrong(g *gateway, _ time.Duration) func() {
	limits := []time.Duration{time.Minute, 48 * time.Hour, 10 * 365 * 24 * time.Hour}
	limit := limits[s.pick(len(limits))]
	g.clockError = s.upTo(2*limit) - limit
	s.hadWrongClock = s.hadWrongClock || limit > time.Minute
	return func() {}
}

// ClockError implements overlay.Host.
func (p *process) ClockError() time.Duration { return p.g.clockError }

// newJournalDisk returns a disk with an empty overlay.Dir.
func newJournalDisk() *vfstest.PowerCut {
	disk := vfstest.NewPowerCut()
	_ = disk.MkdirAll(overlay.Dir) // fails only without power
	return disk.Crash(0, vfstest.Tear{Unsynced: vfstest.Kept})
}

// Flush implements overlay.Host, for the files beside the journal.
func (p *process) Flush() { p.flush(p.g.flushTime) }

// flush takes as long as a flush of the process's disk. Opening the parts takes no time.
func (p *process) flush(longest time.Duration) {
	if p.g.running() != p {
		return
	}
	if longest > 0 {
		time.Sleep(p.s.upTo(longest))
	}
	p.stall.wait()
}

// slowFS is a file system whose flushes take time, and call process.duringSync. It counts failed reads.
type slowFS struct {
	vfs.FS
	p *process
}

func (w slowFS) Create(name string) (vfs.File, error) {
	f, err := w.FS.Create(name)
	return slowFile{f, w.p}, err
}

func (w slowFS) Open(name string) (vfs.File, error) {
	f, err := w.FS.Open(name)
	return slowFile{f, w.p}, err
}

func (w slowFS) OpenRead(name string) (vfs.File, error) {
	f, err := w.FS.OpenRead(name)
	return slowFile{f, w.p}, err
}

// MkdirAll also creates the real directory, for the files that are not part of the journal.
func (w slowFS) MkdirAll(dir string) error {
	return errors.Join(w.FS.MkdirAll(dir), w.FS.SyncDir(filepath.Dir(dir)), w.FS.SyncDir(overlay.Dir), os.MkdirAll(dir, 0o700))
}

func (w slowFS) SyncDir(dir string) error {
	w.p.flush(w.p.g.flushTime)
	return w.FS.SyncDir(dir)
}

type slowFile struct {
	vfs.File
	p *process
}

func (f slowFile) WriteAt(b []byte, offset int64) (int, error) {
	n, err := f.File.WriteAt(b, offset)
	if errors.Is(err, syscall.EIO) {
		f.p.unwritableSince = cmp.Or(f.p.unwritableSince, time.Now())
	}
	return n, err
}

func (f slowFile) Sync() error {
	f.p.flush(f.p.g.flushTime)
	if do := f.p.duringSync; do != nil {
		f.p.duringSync = nil
		runtime.Gosched() // give followers a chance to fetch the commit
		do()
	}
	return f.File.Sync()
}
