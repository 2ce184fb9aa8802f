package cli

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/site/setup"
	"cistern/gossip"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
)

// fixtures has the arguments of the script command fixture. Those for a store work on ./cistern-data.
var fixtures = map[string]func(*script){
	"kafka":           func(s *script) { s.Setenv("KAFKA", startUpstream(s.t)) },
	"fleet":           func(s *script) { s.Setenv("KAFKA", startFleet(s.t)) },
	"taken-port":      listenLikeMosquitto,
	"max-10-bytes":    limitMessageSize,
	"long-log":        writeLongLog,
	"patch-record-5":  patchRecord5,
	"three-node-site": openSiteMember,
	"close-store":     closeStore,
	"become-standby":  becomeStandby,
}

// startUpstream starts a Kafka cluster in this process. It has the Kafka topic mqtt.
func startUpstream(t testing.TB) (address string) {
	t.Helper()
	c, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(3, "mqtt"))
	await.NoError(t, err)
	t.Cleanup(c.Close)
	return c.ListenAddrs()[0]
}

// listenLikeMosquitto writes running.conf, and holds the port of its listener.
func listenLikeMosquitto(s *script) {
	_, port, _ := strings.Cut(startUpstream(s.t), ":")
	s.Check(os.WriteFile(s.MkAbs("running.conf"), []byte("allow_anonymous true\nlistener "+port+" 127.0.0.1\n"), 0o600))
}

// limitMessageSize makes $KAFKA reject all records of the topic mqtt.
func limitMessageSize(s *script) {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.Getenv("KAFKA")))
	s.Check(err)
	defer client.Close()
	limit := []kadm.AlterConfig{{Name: "max.message.bytes", Value: new("10")}}
	_, err = kadm.NewClient(client).AlterTopicConfigs(await.Context(s.t), limit, "mqtt")
	s.Check(err)
}

// openStore opens s.store, and returns the log of a stream with one partition.
func openStore(s *script, stream string) *segstore.Log {
	var err error
	s.store, err = segstore.Open(segstore.Config{Dir: s.MkAbs("cistern-data"), MaxBytes: 32 << 20, SegmentBytes: segstore.MinSegmentBytes})
	s.Check(err)
	s.Check(s.store.PutStream(metadata.DefaultStreamConfig(stream)))
	return s.store.Log(metadata.PartitionID{Stream: stream})
}

// closeStore closes s.store, and waits until its lock is free. A process that another script is starting shares the
// lock between its fork and its exec.
func closeStore(s *script) {
	s.Check(s.store.Close())
	await.True(s.t, func() bool {
		syscall.ForkLock.RLock() // so that no process shares this attempt's lock
		defer syscall.ForkLock.RUnlock()
		lock, err := vfs.OS.Lock(s.MkAbs("cistern-data/lock"))
		return err == nil && lock.Close() == nil
	}, "the store's lock to be free")
}

// commitRecord commits a batch with one record of the topic a/b.
func commitRecord(t testing.TB, store *segstore.Store, log *segstore.Log, value string) {
	t.Helper()
	b := batch.NewBuilder(metadata.CodecNone)
	_, err := b.Append(&batch.Record{Key: []byte("a/b"), Value: []byte(value)})
	await.NoError(t, err)
	one, err := b.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	entries, err := store.Commit(segstore.Entry{Log: log, Batch: one})
	await.NoError(t, err)
	await.NoError(t, entries[0].Err)
}

// writeLongLog writes a log that fills more than a segment. It sets $RECORD_5 to the position of that record in the
// first segment, and copies its batch, as another replica has it, to ./replica.
func writeLongLog(s *script) {
	log := openStore(s, "mqtt")
	for i := range 40 {
		commitRecord(s.t, s.store, log, fmt.Sprintf("number %d. %0*d", i, segstore.MinSegmentBytes/30, 0))
	}
	replica, err := log.Read(5, nil, 1)
	s.Check(err)
	closeStore(s)
	s.Check(os.WriteFile(s.MkAbs("replica"), replica, 0o600))
	s.Setenv("RECORD_5", fmt.Sprint(strings.Index(s.ReadFile("cistern-data/segments/00000000.seg"), "number 5.")))
}

// patchRecord5 repairs the log of writeLongLog with ./replica.
func patchRecord5(s *script) {
	_, err := openStore(s, "mqtt").Patch([]byte(s.ReadFile("replica")))
	s.Check(err)
	closeStore(s)
}

// openSiteMember writes the data directory of gateway-1 (see makeSite). It leaves the store open, like a running
// gateway.
func openSiteMember(s *script) {
	openStore(s, "mqtt")
	makeSite(s.t, quorumDir(s))
}

// becomeStandby makes a fourth gateway the only voter.
func becomeStandby(s *script) {
	_, err := quorum.Recover(quorumDir(s), quorum.Server{Name: "gateway-4", Address: "10.0.0.1:7611"}, func(metadata.PartitionID) int64 { return 0 })
	s.Check(err)
}

func quorumDir(s *script) string { return s.MkAbs(filepath.Join("cistern-data", setup.QuorumDir)) }

// isolatedPort is a site port that can't reach other gateways.
type isolatedPort struct{ l net.Listener }

func (p isolatedPort) Listener(string) net.Listener { return p.l }

func (isolatedPort) Dial(context.Context, string, string) (net.Conn, error) {
	return nil, os.ErrDeadlineExceeded
}

// makeSite writes the metadata of a three-node site into dir, as gateway-1 has it. Each of
// the three has the only replica of one partition.
func makeSite(t testing.TB, dir string) {
	t.Helper()
	await.NoError(t, os.MkdirAll(dir, 0o700))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	defer l.Close()
	address, quiet := l.Addr().String(), slog.New(slog.NewTextHandler(io.Discard, nil))
	profile := quorum.Wired()
	const noWait = 10 * time.Millisecond // a single voter wins each election, and never loses its lease
	profile.Heartbeat, profile.Election, profile.Lease = noWait, noWait, noWait
	q, err := quorum.Open(quorum.Config{Dir: dir, Name: "gateway-1", Address: address, Port: isolatedPort{l}, Profile: profile, Logger: quiet})
	await.NoError(t, err)
	ctx, cancel := context.WithCancel(await.Context(t))
	defer cancel()
	self := gossip.Member{Name: "gateway-1", Meta: gossip.Meta{Address: address, BootstrapExpect: 1}}
	keeper := &quorum.Keeper{Quorum: q, Members: func() []gossip.Member { return []gossip.Member{self} }, Logger: quiet,
		Changed: func() (<-chan struct{}, func()) { return nil, func() {} }}
	var running sync.WaitGroup
	running.Go(func() { _ = q.Run(ctx) })
	running.Go(func() { _ = keeper.Run(ctx) })
	formed, end := q.Watch()
	defer end()
	for q.Image().Site == "" {
		select {
		case <-formed:
		case <-ctx.Done():
			t.Fatal("the site was not formed")
		}
	}
	createStreams(t, ctx, q)
	cancel()
	running.Wait()
}

// createStreams registers three gateways. After each it creates a stream with one partition, and
// fences the gateway before it, so that the new gateway gets the only replica.
func createStreams(t testing.TB, ctx context.Context, q *quorum.Quorum) {
	t.Helper()
	propose := func(c metadata.Change) metadata.Result {
		r, err := q.Propose(ctx, c)
		if err == nil {
			err = r.Err()
		}
		await.NoError(t, err)
		return r
	}
	var before metadata.Result
	for i, name := range []string{"gateway-1", "gateway-2", "gateway-3"} {
		if i > 0 {
			propose(metadata.Change{Fence: &metadata.Fence{Node: before.Node, Incarnation: before.Incarnation}})
		}
		before = propose(metadata.Change{Register: &metadata.Register{Name: name, Address: "10.0.0.1:7611", Version: "1", StoreID: name, StoreIncarnation: 1}})
		c := metadata.DefaultStreamConfig(string(rune('a' + i)))
		c.Replicas = 1
		propose(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	}
}
