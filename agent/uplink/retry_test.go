package uplink

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
)

// retrySetup is a gateway whose power fails at one step, and an upstream with a batch size limit.
type retrySetup struct {
	t       *testing.T
	network kfake.VirtualNetwork
	client  *kgo.Client

	mu      sync.Mutex
	failAt  int // the step at which power fails; 0 if it does not
	steps   int
	where   string // description of that step
	data    string // copy of the data directory at that step; "" until then
	gateway *gateway
	stop    func()

	nextLimit int // size limit from the next start on; 0 if it does not change
	isOffline atomic.Bool
	isRunning atomic.Bool // the gateway has started, so its writes are steps
}

const plantTOML = `
[internal]
segment_bytes = "2MiB"
[storage]
max_bytes = "16MiB"
[[stream]]
name = "mqtt"
partitions = 2
codec = "none"
commit_window = "0s"
[uplink.kafka]
brokers = ["localhost:9092"]
`

// newRetrySetup returns a setup whose gateway does not drain yet.
func newRetrySetup(t *testing.T, failAt int) *retrySetup {
	p := &retrySetup{t: t, failAt: failAt}
	versions := kversion.V4_2_0()
	versions.SetMaxKeyVersion(kmsg.Produce.Int16(), 6) // without zstd, which does not work in virtual time
	fake, err := kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(p.network.Listen), kfake.SeedTopics(2, "mqtt"), kfake.MaxVersions(versions))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { time.Sleep(time.Minute) }) // in virtual time; the last requests arrive or time out
	t.Cleanup(fake.Close)
	p.client, err = kgo.NewClient(kgo.SeedBrokers("localhost:9092"), kgo.Dialer(p.network.DialContext), kgo.DisableClientMetrics())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.client.Close)
	p.open(newConfig(t, plantTOML))
	return p
}

func (r *retrySetup) open(c *config.Config) {
	r.t.Helper()
	a := openOn(r.t, c, steppedFS{vfs.OS, func(where string) error {
		if !r.isRunning.Load() {
			return nil
		}
		return r.step(where)
	}})
	a.testDial = r.dial
	r.gateway = a
}

// start starts the gateway's drain.
func (r *retrySetup) start() {
	a := r.gateway
	ctx, cancel := context.WithCancel(context.Background())
	var group sync.WaitGroup
	group.Go(func() { a.Drain.Run(ctx) })
	group.Go(func() { a.retries.run(ctx) })
	group.Go(func() { a.table.Run(ctx) })
	group.Go(func() { a.cfg.Kept.Run(ctx, nil) })
	r.isRunning.Store(true)
	r.stop = func() {
		cancel()
		group.Wait()
		r.isRunning.Store(false)
		a.close()
	}
	r.t.Cleanup(func() { r.stop() })
}

var errPower = errors.New("no power")

// step is called with a description at each step of the gateway. It returns errPower at the step where power
// fails, and at every later one.
func (r *retrySetup) step(where string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.data != "" {
		return errPower
	}
	r.steps++
	if r.steps != r.failAt {
		return nil
	}
	r.where = where
	err := fs.ErrNotExist
	for errors.Is(err, fs.ErrNotExist) { // the store may rename a spare segment meanwhile
		r.data = r.t.TempDir()
		err = os.CopyFS(r.data, os.DirFS(r.gateway.config.Gateway.Data))
	}
	if err != nil {
		r.t.Error(err)
	}
	return errPower
}

// restart reports whether the power has failed. If so, it starts the gateway from the copy of its data
// directory.
func (r *retrySetup) restart() bool {
	r.mu.Lock()
	data := r.data
	r.mu.Unlock()
	if data == "" {
		return false
	}
	r.stop()
	r.mu.Lock()
	r.data = ""
	r.mu.Unlock()
	if r.nextLimit > 0 {
		r.limit(r.nextLimit)
	}
	c := newConfig(r.t, plantTOML)
	c.Gateway.Data = data
	r.open(c)
	r.start()
	return true
}

// waitUntil waits until a condition is true. It restarts the gateway after a power failure.
func (r *retrySetup) waitUntil(condition string, isTrue func() bool) {
	r.t.Helper()
	deadline := time.Now().Add(time.Hour)
	for r.restart() || !isTrue() {
		if time.Now().After(deadline) {
			r.t.Fatalf("power failed %q; timeout while waiting until %s: %+v %+v", r.where, condition, r.gateway.status().DLQ, r.gateway.Drain.Status().Partitions)
		}
		time.Sleep(time.Second)
	}
}

// dial connects the gateway to the upstream.
func (r *retrySetup) dial(ctx context.Context, network, address string) (net.Conn, error) {
	step := func(where string) error {
		if r.isOffline.Load() {
			return net.ErrClosed
		}
		return r.step(where)
	}
	if err := step("dialing"); err != nil {
		return nil, err
	}
	c, err := r.network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return steppedConn{sinktest.Buffered(c, 0), step}, nil
}

type steppedConn struct {
	net.Conn
	step func(string) error
}

func (c steppedConn) Write(b []byte) (int, error) {
	if err := c.step("before a request"); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

func (c steppedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil {
		err = c.step("when a response has arrived")
	}
	if err != nil {
		return 0, err
	}
	return n, nil
}

// steppedFS inserts a step before and after each write to a file that it has opened.
type steppedFS struct {
	vfs.FS
	step func(string) error
}

func (s steppedFS) Open(name string) (vfs.File, error) {
	f, err := s.FS.Open(name)
	return steppedFile{f, s.step}, err
}

type steppedFile struct {
	vfs.File
	step func(string) error
}

func (f steppedFile) WriteAt(b []byte, at int64) (int, error) {
	if err := f.step("before a write"); err != nil {
		return 0, err
	}
	n, err := f.File.WriteAt(b, at)
	return n, errors.Join(err, f.step("after a write"))
}

// limit sets the topic's size limit for batches.
func (r *retrySetup) limit(bytes int) {
	value := fmt.Sprint(bytes)
	_, err := kadm.NewClient(r.client).AlterTopicConfigs(context.Background(), []kadm.AlterConfig{{Name: "max.message.bytes", Value: &value}}, "mqtt")
	if err != nil {
		r.t.Fatal(err)
	}
}

// arrived returns the upstream's records in order, as "key size time header". It checks that they are all in
// one partition.
func (r *retrySetup) arrived() (all []string) {
	ends, err := kadm.NewClient(r.client).ListEndOffsets(context.Background(), "mqtt")
	if err != nil {
		r.t.Fatal(err)
	}
	used := 0
	for partition := range int32(2) {
		end, _ := ends.Lookup("mqtt", partition)
		if end.Offset == 0 {
			continue
		}
		if used++; used > 1 {
			r.t.Errorf("power failed %q: records are in %d partitions", r.where, used)
		}
		reader, err := kgo.NewClient(kgo.SeedBrokers("localhost:9092"), kgo.Dialer(r.network.DialContext), kgo.DisableClientMetrics(),
			kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"mqtt": {partition: kgo.NewOffset().AtStart()}}))
		if err != nil {
			r.t.Fatal(err)
		}
		for last := int64(-1); last < end.Offset-1; {
			reader.PollFetches(context.Background()).EachRecord(func(record *kgo.Record) {
				last = record.Offset
				all = append(all, fmt.Sprintf("%s %d %d %s=%s", record.Key, len(record.Value), record.Timestamp.UnixMilli(), record.Headers[0].Key, record.Headers[0].Value))
			})
		}
		reader.Close()
	}
	return all
}

// The upstream rejects some records as too large. After the limit is raised and an operator retries them,
// they arrive exactly once, in order and unchanged. That holds even if power fails at any step; a thorough
// run tries every one.
func TestRetry(t *testing.T) {
	if dir, err := os.MkdirTemp("/dev/shm", ""); err == nil { // a power failure is simulated by copying the directory, so syncs only waste time
		t.Cleanup(func() { os.RemoveAll(dir) })
		t.Setenv("TMPDIR", dir)
	}
	steps := testRetry(t, 0, false)
	stride := testsize.Pick(9, 5, 1)
	for at := 1; at <= steps && !t.Failed(); at += stride {
		testRetry(t, at, false)
		testRetry(t, at+stride/2, true)
	}
	if steps < 50 {
		t.Errorf("got only %d steps for a power failure, want 50 or more", steps)
	}
}

// testRetry runs TestRetry with a power failure at one step, and returns the number of steps. If raised is
// set, the upstream's limit is raised before the gateway restarts.
func testRetry(t *testing.T, failAt int, raised bool) (steps int) {
	synctest.Test(t, func(t *testing.T) {
		p := newRetrySetup(t, failAt)
		p.limit(500)
		if raised {
			p.nextLimit = 10_000
		}
		var want []string
		id := metadata.PartitionID{Stream: "mqtt", Partition: 1}
		for i, size := range []int{10, 1000, 20, 3000, 30, 1100, 40} {
			r := batch.Record{Key: []byte("device"), Value: noise(size), Timestamp: time.Now().Add(time.Duration(i-100) * time.Second).UnixMilli(),
				Headers: []batch.RecordHeader{{Key: "n", Value: fmt.Append(nil, i)}}}
			p.gateway.append(t, id, r)
			want = append(want, fmt.Sprintf("device %d %d n=%d", size, r.Timestamp, i))
		}
		p.start()
		p.waitUntil("all but the large ones are drained", func() bool {
			drained, _ := p.gateway.Drain.Cursor(id)
			return drained == int64(len(want))
		})
		if !raised {
			p.limit(2000)
			p.retry(1) // one is rejected again
		}
		p.limit(10_000)
		p.retry(0)
		got := p.arrived()
		indexOf := func(size string) int {
			return slices.IndexFunc(got, func(s string) bool { return strings.Contains(s, size) })
		}
		if !raised && indexOf(" 1000 ") > indexOf(" 1100 ") {
			t.Errorf("power failed %q: records are not in order: %q", p.where, got)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("power failed %q: records (-want +got):\n%s", p.where, cmp.Diff(want, got))
		}
		steps = p.steps
	})
	return steps
}

// retry resends all dead letters, and waits until the upstream has rejected the given number of them again.
func (r *retrySetup) retry(rejected int64) {
	r.t.Helper()
	r.waitUntil("records are sent again", func() bool {
		_, err := r.gateway.RetryDrain(context.Background(), api.RetryRequest{Partition: api.AllPartitions})
		return err == nil
	})
	r.waitUntil(fmt.Sprintf("%d records are rejected again", rejected), func() bool {
		s := r.gateway.status().DLQ
		return (s == nil && rejected == 0) || (s != nil && s.Records == rejected && len(s.Retries) == 0)
	})
}

// A skip also deletes the records of a retry that makes no progress. They never arrive, and the next retry works.
func TestSkipEndsRetry(t *testing.T) {
	for _, paused := range []bool{false, true} { // if not paused, the upstream is unreachable
		synctest.Test(t, func(t *testing.T) {
			p := newRetrySetup(t, 0)
			a, id := p.gateway, metadata.PartitionID{Stream: "mqtt", Partition: 1}
			halt := func(on bool) {
				if !paused {
					p.isOffline.Store(on)
				} else if _, err := a.PauseDrain(t.Context(), api.PauseRequest{Partition: api.AllPartitions, On: on}); err != nil {
					t.Fatal(err)
				}
			}
			reject := func(size int) {
				a.append(t, id, batch.Record{Key: []byte("device"), Value: noise(size), Timestamp: time.Now().UnixMilli(), Headers: []batch.RecordHeader{{Key: "n"}}})
				p.waitUntil("a record is dead-lettered", func() bool { return a.status().DLQ != nil })
			}
			p.limit(500)
			p.start()
			reject(1000)
			halt(true)
			if _, err := a.RetryDrain(t.Context(), api.RetryRequest{Partition: api.AllPartitions}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			key := drain.StateKey(a.cfg.Kept.Letters.Retries()[0].Partition())
			for _, try := range []bool{true, false} {
				if got, err := a.SkipDrain(t.Context(), api.SkipRequest{Stream: metadata.DLQStream, To: 1, DryRun: try}); got.Records != 1 || err != nil {
					t.Fatalf("paused %v, dry run %v: got %d deleted records, %v; want 1", paused, try, got.Records, err)
				}
			}
			synctest.Wait()
			if s := a.status().DLQ; s != nil || a.retries.Get(key) != nil {
				t.Errorf("paused %v: got the status %+v, or a cursor; want neither", paused, s)
			}
			halt(false)
			reject(2000)
			p.limit(10_000)
			p.retry(0)
			if got := p.arrived(); len(got) != 1 || !strings.HasPrefix(got[0], "device 2000 ") {
				t.Errorf("paused %v: got %q upstream, want only the second record", paused, got)
			}
		})
	}
}
