package kept

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/leaktest"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/table/tabletest"
	"cistern/segstore/vfs"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// testSite is a site with real stores and replication, and the stream "mqtt". The ACL is a set of topics, and a topic's last
// digit is its partition.
type testSite struct {
	*tabletest.Site
	t *testing.T

	dir        string // has the dead-letter store of 0.10.0, if any
	storeBytes int64
	isDiskLow  atomic.Bool
	allowed    sync.Map
	onReadmit  atomic.Pointer[func()]

	mu     sync.Mutex
	queues map[*tabletest.Gateway]*Queues
}

const streamPartitions = 2

// newSite returns a running site. It needs a synctest bubble.
func newSite(t *testing.T, gateways int, options ...func(*testSite)) *testSite {
	s := &testSite{t: t, dir: t.TempDir(), storeBytes: 1 << 30, queues: map[*tabletest.Gateway]*Queues{}}
	for _, option := range options {
		option(s)
	}
	s.Site = tabletest.NewWith(t, gateways, TableConfig(), s.attach)
	t.Cleanup(s.Close)
	c := metadata.DefaultStreamConfig("mqtt")
	c.Partitions = streamPartitions
	await.NoError(t, siteView{Site: s.Site}.CreateTable(t.Context(), c))
	s.settle()
	return s
}

func (s *testSite) attach(site *tabletest.Site, g *tabletest.Gateway) func(context.Context) error {
	q := Open(Config{
		Store: g.Store, Journal: segstore.Config{Dir: s.dir, FS: vfs.OS, Clock: segstore.Clock{Sleep: func(time.Duration) {}}},
		Site: siteView{site, s.storeBytes}, Replicas: g.Replicas, Records: g.Records, Table: g.Table,
		IsDiskLow: s.isDiskLow.Load, Logger: slog.New(slog.DiscardHandler),
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queues[g] = q
	return func(ctx context.Context) error {
		return errors.Join(q.Run(ctx, func() (Judge, error) { return s, nil }), q.Close())
	}
}

// siteView implements Site.
type siteView struct {
	*tabletest.Site
	storeBytes int64
}

func (v siteView) CheckMajority() error { return nil }
func (v siteView) SmallestStore() int64 { return v.storeBytes }

func (v siteView) CreateTable(_ context.Context, c metadata.StreamConfig) error {
	result := v.Propose(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	return result.Err()
}

// at returns the queues of a gateway.
func (s *testSite) at(n int) *Queues {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queues[s.Gateways[n]]
}

// settle gives the site time for elections, imports and retries.
func (s *testSite) settle() {
	for range 20 {
		s.Decide()
		time.Sleep(time.Second)
	}
	synctest.Wait()
}

// leader returns the gateway that carries out the requests.
func (s *testSite) leader() int { return int(s.Image().Partition(s.Partition()).Leader) - 1 }

func (s *testSite) allow(topics ...string) {
	for _, topic := range topics {
		s.allowed.Store(topic, true)
	}
}

// Readmit implements Judge.
func (s *testSite) Readmit(kept *batch.Record, retryID string) (p metadata.PartitionID, r batch.Record, err error) {
	if f := s.onReadmit.Load(); f != nil {
		(*f)()
	}
	if _, isAllowed := s.allowed.Load(string(kept.Key)); !isAllowed {
		err = errors.New("denied")
	}
	p = metadata.PartitionID{Stream: "mqtt", Partition: int32(kept.Key[len(kept.Key)-1]-'0') % streamPartitions}
	return p, record.Admitted(kept, &record.Options{Key: kept.Key}, retryID), err
}

// padding makes a few dozen messages fill a step. It compresses well.
var padding = strings.Repeat(" ", maxStepBytes/30)

// rejected returns the record of the nth message on a topic.
func rejected(topic string, n int) *batch.Record {
	p := packet.Publish{QoS: 1, Payload: fmt.Append(nil, n, padding)}
	return new(record.Mapper).ToRecord(&p, &record.Options{Key: []byte(topic), Client: "dev", Rejection: &record.Rejection{Reason: "denied"}}, time.UnixMilli(int64(n)))
}

// reject keeps the messages from first to end-1 of each topic, at a gateway.
func (s *testSite) reject(gateway, first, end int, topics ...string) {
	s.t.Helper()
	for n := first; n < end; n++ {
		for _, topic := range topics {
			s.keep(gateway, rejected(topic, n))
		}
	}
}

func (s *testSite) keep(gateway int, r *batch.Record) {
	s.t.Helper()
	m := s.at(gateway).Messages
	await.NoError(s.t, m.Reserve(quota.Principal{}, "dev", 100))
	await.NoError(s.t, m.cfg.Records.Commit(s.t.Context(), m.id(arrivals), r))
}

var everything = api.RetryRequest{Partition: api.AllPartitions}

func (s *testSite) retry(gateway int) api.RejectedRetry {
	s.t.Helper()
	result, err := s.at(gateway).Messages.Retry(s.t.Context(), everything)
	await.NoError(s.t, err)
	if result == nil {
		s.t.Fatal("there is nothing to retry")
	}
	return *result
}

// stored returns the numbers of the messages in the stream, by topic. It checks that each has its own time.
func (s *testSite) stored() map[string][]int {
	s.t.Helper()
	all := map[string][]int{}
	for n := range int32(streamPartitions) {
		id := metadata.PartitionID{Stream: "mqtt", Partition: n}
		log := s.Gateways[s.Image().Partition(id).Leader-1].Store.Log(id)
		reader := logreader.Reader{Log: log}
		for r := range reader.Until(s.t.Context(), log.HighWatermark()) {
			if want := fmt.Sprint(r.Timestamp, padding); string(r.Value) != want || !record.IsCopy(r) {
				s.t.Errorf("the message of %s at time %d has the value %.10q and the headers %q", r.Key, r.Timestamp, r.Value, r.Headers)
			}
			all[string(r.Key)] = append(all[string(r.Key)], int(r.Timestamp))
		}
		await.NoError(s.t, reader.Err)
	}
	return all
}

func numbers(first, end int) (all []int) {
	for n := first; n < end; n++ {
		all = append(all, n)
	}
	return all
}

func (s *testSite) status(gateway int) *api.Document {
	d := new(api.Document)
	s.at(gateway).Describe(d)
	return d
}

// expectWaiting checks the number of rejected messages on each running gateway, and that it has released all others.
func (s *testSite) expectWaiting(want int64) {
	s.t.Helper()
	s.settle()
	for n, g := range s.Gateways {
		if !g.IsOn() {
			continue
		}
		var unreleased int64
		for _, partition := range oldestFirst {
			if log := s.at(n).Messages.log(partition); log != nil {
				unreleased += log.EndOffset() - max(log.StartOffset(), log.Released())
			}
		}
		if got := s.status(n).MQTT.RejectedStored; got != want || unreleased != want {
			s.t.Errorf("%s shows %d rejected messages and retains %d, want %d", g.Name, got, unreleased, want)
		}
	}
}
