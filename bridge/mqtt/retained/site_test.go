package retained

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
	"cistern/segstore/vfs/vfstest"
)

// site has a single journal and a single table that all of its gateways share, as if replication were
// instantaneous.
type site struct {
	onNextLog atomic.Pointer[func()] // runs once, when a gateway next opens a replicated log

	t         *testing.T
	disk      *vfstest.PowerCut
	store     *segstore.Store
	replica   *segstore.Store // if set, subscribers read this copy of store
	tableOf   *site           // if set, the gateways use its table, so that they differ from its own only in their disk
	records   *ingest.Accumulator
	leader    atomic.Pointer[string] // leader of all partitions
	principal quota.Principal        // principal of the messages published next
	isUnset   bool                   // the clock is not set and reads 1970
	down      atomic.Bool            // no partition can be read
	failures  int                    // number of initial writes that fail on a newly started gateway
	dir       string                 // parent of each gateway's RescueDir; "" for none

	mu       sync.Mutex
	values   map[string][]byte // the table
	max      int               // maximum number of keys in the table; 0 for no limit
	writes   int               // number of table changes
	messages int               // number of table changes, excluding positions
	reads    int               // number of calls to Get
	logged   strings.Builder
}

const partitions = 3

func newSite(t *testing.T) *site {
	s := &site{t: t, disk: vfstest.NewPowerCut(), values: map[string][]byte{}}
	s.lead("a")
	s.open(100 << 20)
	return s
}

// counts returns the number of table changes, the number excluding positions, and the number of keys.
func (s *site) counts() (writes, messages, keys int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.writes, s.messages, len(s.values)
}

// Write records a log line from a gateway.
func (s *site) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.logged.Write(line)
}

// incidents returns the log lines of all gateways that would raise a warning.
func (s *site) incidents() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(strings.Split(s.logged.String(), "\n"), func(line string) bool { return !strings.Contains(line, "incident=") })
}

func (s *site) lead(name string) { s.leader.Store(&name) }

func (s *site) open(maxBytes int64) {
	var err error
	if s.store, err = segstore.Open(segstore.Config{Dir: "store", FS: s.disk, SegmentBytes: 1 << 20, MaxBytes: maxBytes}); err != nil {
		s.t.Fatal(err)
	}
	c := metadata.DefaultStreamConfig("mqtt")
	c.Partitions, c.CommitWindow, c.Codec = partitions, 0, metadata.CodecNone // compressors are pooled, across bubbles
	if err := s.store.PutStream(c); err != nil {
		s.t.Fatal(err)
	}
	s.records = ingest.New(ingest.Config{Store: s.store})
}

func (s *site) close() {
	s.records.Close()
	if err := s.store.Close(); err != nil {
		s.t.Error(err)
	}
}

func (s *site) log(p metadata.PartitionID) (fanout.Log, error) {
	if f := s.onNextLog.Swap(nil); f != nil {
		(*f)()
	}
	if s.down.Load() {
		return nil, errors.New("no gateway is responding")
	}
	if s.replica != nil {
		return s.replica.Log(p), nil
	}
	return s.store.Log(p), nil
}

// publish stores a message and waits for it to be acknowledged.
func (s *site) publish(p int32, topic, payload string, change ...func(*packet.Publish)) {
	s.t.Helper()
	publish := packet.Publish{QoS: 1, Retain: true, Payload: []byte(payload)}
	for _, f := range change {
		f(&publish)
	}
	var m record.Mapper
	done := make(appendResult, 1)
	form, now := record.Options{Key: []byte(topic), Principal: s.principal}, time.Now()
	if s.isUnset {
		now = time.Unix(100, 0)
		form.ClockMark = func(dst []byte, _ time.Time) []byte { return batch.AppendClockMark(dst, "boot", 100_000) }
	}
	r := m.ToRecord(&publish, &form, now)
	if err := s.records.Append(s.t.Context(), metadata.PartitionID{Stream: "mqtt", Partition: p}, r, done, 0); err != nil {
		s.t.Fatal(err)
	}
	if err := <-done; err != nil {
		s.t.Fatal(err)
	}
}

// appendResult receives the result of an Append.
type appendResult chan error

func (r appendResult) Complete(_ uint64, _ int64, err error) bool {
	r <- err
	return false
}

func (r appendResult) Flush() {}

// gateway is one member of the site.
type gateway struct {
	*Index
	fanout *fanout.Fanout
	table  *fakeTable
	stop   func()

	stopped atomic.Bool
}

func (s *site) start(name string) *gateway {
	g := &gateway{table: &fakeTable{s: cmp.Or(s.tableOf, s), failures: s.failures}}
	log := slog.New(slog.NewTextHandler(s, nil))
	c := Config{Table: g.table, Logs: s.log, Store: s.store, Logger: log, IsSplit: func(topic string) bool { return topic == "split" },
		Leads: func(metadata.PartitionID) bool { return *s.leader.Load() == name }}
	if s.dir != "" {
		c.RescueDir = filepath.Join(s.dir, name)
	}
	g.Index = New(c)
	s.store.BeforeFree(func(log *segstore.Log, start int64) {
		if !g.stopped.Load() {
			g.Rescue(log, start)
		}
	})
	g.fanout = fanout.New(fanout.Config{Logs: s.log, Retained: g.Index, Memory: noLimit{}, Logger: log})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = g.Run(ctx) })
	g.stop = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		g.fanout.Wait()
		g.stopped.Store(true)
	})
	synctest.Wait() // otherwise it depends on the scheduler whether the first update includes the test's first message
	return g
}

type noLimit struct{}

func (noLimit) Reserve(int) bool { return true }
func (noLimit) Release(int)      {}

// retained returns the payloads that a new subscription receives.
func (g *gateway) retained(filter string) map[string]string {
	c := &recorder{got: map[string]string{}}
	r := g.fanout.Join(c, "", nil)
	defer r.Leave()
	var all []metadata.PartitionID
	for p := range int32(partitions) {
		all = append(all, metadata.PartitionID{Stream: "mqtt", Partition: p})
	}
	if err := r.Subscribe(packet.Subscription{Filter: filter}, all); err != nil {
		g.table.s.t.Fatal(err)
	}
	synctest.Wait()
	return c.got
}

// recorder is a subscriber that accepts every message and records the retained ones.
type recorder struct{ got map[string]string }

func (r *recorder) Deliver(m *record.Message, delivery fanout.Delivery) bool {
	if delivery.Retain && delivery.Retained {
		r.got[m.Topic] = string(m.Payload)
	}
	return true
}

func (r *recorder) Flush() {}

// fakeTable is one gateway's view of the site's table. It can be disconnected.
type fakeTable struct {
	afterPut atomic.Pointer[func()] // called once, after the next write

	s            *site
	disconnected bool           // the gateway is disconnected
	pending      []table.Change // its changes since then

	view     map[string][]byte // if not nil, Get reads from this instead of the table until the next write
	failures int               // number of upcoming writes that fail

	afterRange func(prefix string) // called after Range has read the table
}

func (f *fakeTable) Get(key string) ([]byte, bool) {
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	f.s.reads++
	values := f.s.values
	if f.view != nil {
		values = f.view
	}
	v, ok := values[key]
	return v, ok
}

// show makes Get return values from view instead of the table.
func (f *fakeTable) show(view map[string][]byte) {
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	f.view = view
}

// snapshot returns a copy of the table.
func (s *site) snapshot() map[string][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.values)
}

func (f *fakeTable) Range(prefix string) iter.Seq2[string, []byte] {
	f.s.mu.Lock()
	all := maps.Clone(f.s.values)
	f.s.mu.Unlock()
	if f.afterRange != nil {
		f.afterRange(prefix)
	}
	return func(yield func(string, []byte) bool) {
		for _, k := range slices.Sorted(maps.Keys(all)) {
			if strings.HasPrefix(k, prefix) && !yield(k, all[k]) {
				return
			}
		}
	}
}

func (f *fakeTable) PutAll(_ context.Context, changes []table.Change) {
	if afterPut := f.afterPut.Swap(nil); afterPut != nil {
		defer (*afterPut)()
	}
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	if f.failures > 0 {
		f.failures--
		for i := range changes {
			changes[i].Err = errors.New("the table has no leader")
		}
		return
	}
	if f.disconnected {
		f.pending = append(f.pending, changes...)
		return
	}
	f.view = nil
	for i, c := range changes {
		switch {
		case len(c.Value) > 0 && f.s.max > 0 && len(f.s.values) >= f.s.max && f.s.values[c.Key] == nil:
			changes[i].Err = table.ErrFull
			continue
		case len(c.Value) == 0:
			delete(f.s.values, c.Key)
		default:
			f.s.values[c.Key] = c.Value
		}
		f.s.writes++
		if !isPosition(c.Key) {
			f.s.messages++
		}
	}
}

func (f *fakeTable) cut() {
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	f.disconnected = true
}

// heal reconnects the gateway. keep is called with the number of changes made since cut, and returns how many
// of them arrive late. The rest are lost.
func (f *fakeTable) heal(keep func(all int) int) {
	f.s.mu.Lock()
	late := f.pending[:keep(len(f.pending))]
	f.disconnected, f.pending = false, nil
	f.s.mu.Unlock()
	f.PutAll(context.Background(), late)
}
