package fullstack

import (
	"errors"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"cistern/cross/sim/overlay"
	"cistern/segstore/vfs"
)

// flushTimes has the longest flush of each kind of disk, from one with a protected cache to a worn SD card.
var flushTimes = []time.Duration{0, 5 * time.Millisecond, 50 * time.Millisecond, 400 * time.Millisecond, 2 * time.Second}

// randomFlushTimes returns the longest flush of each gateway's disk. Half of the sites have disks of one kind.
func randomFlushTimes(r *rand.Rand, gateways int) []time.Duration {
	times := make([]time.Duration, gateways)
	if !overlay.IsActive() { // virtual time would stand still while a goroutine waits for a mutex that a flush holds
		return times
	}
	isUniform := r.IntN(2) == 0
	for i := range times {
		times[i] = flushTimes[r.IntN(len(flushTimes))]
		if isUniform {
			times[i] = times[0]
		}
	}
	return times
}

// slowestCommit is how long the disks can delay a record: its leader and a follower each finish one flush and make another.
func (o options) slowestCommit() time.Duration { return 4 * slices.Max(o.flushTimes) }

// freeze blocks the callers of wait for a time. It ends by itself, because the goroutine that clears faults can be
// among those that it blocks.
type freeze struct {
	since, until atomic.Int64 // Unix nanoseconds
}

// begin starts or prolongs the freeze, and returns a function that waits for its end.
func (f *freeze) begin(d time.Duration) func() {
	if !overlay.IsActive() { // as for a slow flush
		return nil
	}
	if !f.isActive() {
		f.since.Store(time.Now().UnixNano())
	}
	end := time.Now().Add(d)
	f.until.Store(max(f.until.Load(), end.UnixNano()))
	return func() { time.Sleep(time.Until(end)) }
}

func (f *freeze) latest() span {
	return span{time.Unix(0, f.since.Load()), time.Unix(0, f.until.Load())}
}

func (f *freeze) remaining() time.Duration { return time.Until(f.latest().to) }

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

// pause stands in for SIGSTOP or swapping. Nothing enters or leaves the process, and its connections stay open. What it
// was about to send or receive arrives afterward. Unlike in a real pause, its timers keep running.
func (s *site) pause(g *gateway, d time.Duration) func() {
	p := g.running()
	if p == nil {
		return nil
	}
	return p.pause.begin(d)
}

// pausableConn is a process's end of a connection.
type pausableConn struct {
	net.Conn
	p *process
}

func (c pausableConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.p.pause.wait()
	return n, err
}

func (c pausableConn) Write(b []byte) (int, error) {
	c.p.pause.wait()
	return c.Conn.Write(b)
}

// Close takes effect after the writes that a pause has delayed.
func (c pausableConn) Close() error {
	if c.p.pause.isActive() {
		time.AfterFunc(c.p.pause.remaining()+time.Microsecond, func() { c.Close() })
		return nil
	}
	return c.Conn.Close()
}

// setClockWrong steps a gateway's wall clock, by up to a minute, two days or ten years. The clock stays wrong.
func (s *site) setClockWrong(g *gateway, _ time.Duration) func() {
	limits := []time.Duration{time.Minute, 48 * time.Hour, 10 * 365 * 24 * time.Hour}
	limit := limits[s.pick(len(limits))]
	g.clockError.Store(int64(s.upTo(2*limit) - limit))
	return func() {}
}

// wallClock returns what the gateway takes for the time.
func (g *gateway) wallClock() time.Time { return time.Now().Add(time.Duration(g.clockError.Load())) }

// steadyClock returns a wall clock that keeps its present error. It is for components that also subtract its readings,
// which in a real process have a monotonic part.
func (g *gateway) steadyClock() func() time.Time {
	offset := time.Duration(g.clockError.Load())
	return func() time.Time { return time.Now().Add(offset) }
}

// flush takes as long as a flush of the process's disk. Booting takes no time.
func (p *process) flush() {
	if p.g.running() != p {
		return
	}
	if p.g.flushTime > 0 {
		time.Sleep(p.s.upTo(p.g.flushTime))
	}
	p.stall.wait()
	p.pause.wait()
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
	if strings.HasSuffix(name, ".seg") {
		return &segmentFile{slowFile: slowFile{f, w.p}}, err
	}
	return slowFile{f, w.p}, err
}

func (w slowFS) OpenRead(name string) (vfs.File, error) {
	f, err := w.FS.OpenRead(name)
	return slowFile{f, w.p}, err
}

func (w slowFS) SyncDir(dir string) error {
	w.p.flush()
	return w.FS.SyncDir(dir)
}

type slowFile struct {
	vfs.File
	p *process
}

func (f slowFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(b, offset)
	if errors.Is(err, syscall.EIO) {
		f.p.failedReads.Add(1)
	}
	return n, err
}

func (f slowFile) WriteAt(b []byte, offset int64) (int, error) {
	n, err := f.File.WriteAt(b, offset)
	if errors.Is(err, syscall.EIO) {
		f.p.unwritableSince.CompareAndSwap(nil, new(time.Now()))
	}
	return n, err
}

func (f slowFile) Sync() error {
	f.p.flush()
	if do := f.p.duringSync.Swap(nil); do != nil {
		runtime.Gosched() // give followers a chance to fetch the commit
		(*do)()
	}
	return f.File.Sync()
}

// segmentFile keeps process.unsyncedHeaders up to date.
type segmentFile struct {
	slowFile
	hasUnsyncedHeader atomic.Bool
}

func (f *segmentFile) WriteAt(b []byte, offset int64) (int, error) {
	n, err := f.slowFile.WriteAt(b, offset)
	if err == nil && offset == 0 && !f.hasUnsyncedHeader.Swap(true) {
		f.p.unsyncedHeaders.Add(1)
	}
	return n, err
}

func (f *segmentFile) Sync() error {
	err := f.slowFile.Sync()
	if f.hasUnsyncedHeader.Swap(false) {
		f.p.unsyncedHeaders.Add(-1)
	}
	return err
}
