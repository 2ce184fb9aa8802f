package replay

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strings"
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

	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// rig is a gateway that has drained one log to Kafka over a satellite link. It must run in virtual time.
type rig struct {
	t       *testing.T
	log     *testLog
	live    *sinktest.Gateway
	client  *kgo.Client
	network sinktest.Network
	down    atomic.Bool // no connection can be opened
	paused  atomic.Bool
	config  Config
}

func newRig(t *testing.T, records int, limits pace.Config, mode kafkasink.Mode) *rig {
	r := &rig{t: t, log: newLog(0)}
	var virtual kfake.VirtualNetwork
	versions := kversion.V4_2_0()
	versions.SetMaxKeyVersion(kmsg.Produce.Int16(), 6) // without zstd, which does not work in virtual time
	cluster, err := kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(virtual.Listen), kfake.SeedTopics(1, "mqtt"), kfake.MaxVersions(versions))
	await.NoError(t, err)
	t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the last requests arrive or time out
	t.Cleanup(cluster.Close)
	r.client, err = kgo.NewClient(kgo.SeedBrokers("localhost:9092"), kgo.Dialer(virtual.DialContext), kgo.DisableClientMetrics(), kgo.ConsumeTopics("mqtt"))
	await.NoError(t, err)
	t.Cleanup(r.client.Close)

	link := sinktest.Satellite()
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		if r.down.Load() {
			return nil, errors.New("no route")
		}
		conn, err := virtual.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return r.network.Wrap(link.Wrap(conn)), nil
	}
	sink, err := kafkasink.New(kafkasink.Config{Client: kafka.Config{Brokers: []string{"localhost:9092"}, Dial: dial}, Mode: mode, Logger: sinktest.Logger()})
	await.NoError(t, err)
	limiter := pace.New(limits)
	t.Cleanup(limiter.Close)

	random := rand.NewChaCha8([32]byte{})
	for range records / 50 {
		r.log.AppendRecords(t, 50, func(rec *batch.Record) {
			rec.Key = make([]byte, 100) // so that a replay takes a while
			random.Read(rec.Key)
		})
	}
	r.live = sinktest.Start(t, sink, sinktest.Setup{Config: drain.Config{Limiter: limiter}}, r.log.Log)
	r.until("the log is drained", r.isDrained)
	r.config = Config{ID: "id", Sink: sink, Limiter: limiter}
	return r
}

func (r *rig) isDrained() bool { return r.live.Cursor(r.log.Log) == r.log.HighWatermark() }

func (r *rig) until(event string, happened func() bool) {
	r.t.Helper()
	for end := time.Now().Add(time.Hour); !happened(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			r.t.Fatalf("timeout: waited until %s", event)
		}
	}
}

// start starts a replay of the whole log. wait returns the result of its Run.
func (r *rig) start(ctx context.Context) (_ *Replay, wait func() error) {
	c := r.config
	c.Sources = []Source{{Log: r.log, End: r.log.HighWatermark()}}
	c.Paused = func(metadata.PartitionID) bool { return r.paused.Load() }
	replay, result := New(c), make(chan error, 1)
	go func() { result <- replay.Run(ctx) }()
	return replay, func() error {
		r.until("the replay ends", func() bool { return len(result) > 0 })
		return <-result
	}
}

// arrived returns the upstream values without and with the replay header.
func (r *rig) arrived() (original, replayed []string) {
	ends, err := kadm.NewClient(r.client).ListEndOffsets(r.t.Context(), "mqtt")
	await.NoError(r.t, err)
	for int64(len(original)+len(replayed)) < ends["mqtt"][0].Offset {
		for _, rec := range r.client.PollFetches(r.t.Context()).Records() {
			if len(rec.Headers) > 0 && rec.Headers[0].Key == record.HeaderReplayed {
				replayed = append(replayed, string(rec.Value))
			} else {
				original = append(original, string(rec.Value))
			}
		}
	}
	return original, replayed
}

func (r *rig) want(what string, want, got any) {
	r.t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		r.t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

// A replay waits out a pause and an outage, and survives lost responses. Both its records and the live ones
// arrive exactly once and in order.
func TestExactlyOnceThroughFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 3000, pace.Config{}, kafkasink.ModeAuto)
		stored := r.log.Values()
		r.paused.Store(true)
		replay, wait := r.start(t.Context())
		time.Sleep(time.Minute)
		if p := replay.Progress(); p.Sent > 0 || !strings.Contains(p.WaitReason, "paused") {
			t.Errorf("while the partition is paused: got %+v, want it to wait", p)
		}
		r.paused.Store(false)
		for _, sent := range []int64{1, 1000} {
			r.until("records are sent", func() bool { return replay.Progress().Sent >= sent })
			r.log.Fill(t, 2, 5)
			r.network.LoseResponse()
		}
		r.down.Store(true)
		r.until("it waits for the uplink", func() bool { return strings.Contains(replay.Progress().WaitReason, "the uplink is down") })
		time.Sleep(10 * time.Minute)
		r.down.Store(false)
		await.NoError(t, wait())
		r.until("the log is drained", r.isDrained)

		original, replayed := r.arrived()
		r.want("progress", status.ReplayProgress{Records: 3000, Sent: 3000}, replay.Progress())
		r.want("replayed records", stored, replayed)
		r.want("live records", r.log.Values(), original)
	})
}

func TestRepeatsAreReportedWithoutSequenceNumbers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 1000, pace.Config{}, kafkasink.ModeAtLeastOnce)
		replay, wait := r.start(t.Context())
		r.until("records are sent", func() bool { return replay.Progress().Sent > 0 })
		r.network.LoseResponse()
		await.NoError(t, wait())
		r.want("progress", status.ReplayProgress{Records: 1000, Sent: 1000, PossibleDuplicates: true}, replay.Progress())
	})
}

// A replay continues past records that retention deletes or the upstream rejects, and reports exactly those.
func TestRecordsThatAreNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 200, pace.Config{}, kafkasink.ModeAuto)
		r.log.AppendRecords(t, 1, func(rec *batch.Record) {
			rec.Key = make([]byte, 20_000)
			rand.NewChaCha8([32]byte{}).Read(rec.Key)
		})
		r.log.Fill(t, 1, 9)
		r.until("the log is drained", r.isDrained)
		_, err := kadm.NewClient(r.client).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "max.message.bytes", Value: new("10000")}}, "mqtt")
		await.NoError(t, err)
		r.paused.Store(true)
		replay, wait := r.start(t.Context())
		r.until("the search is over", func() bool { return !replay.Progress().Searching })
		r.log.lose(70, drain.Range{})
		r.paused.Store(false)
		await.NoError(t, wait())

		p := replay.Progress()
		if len(p.Problems) != 2 || !strings.Contains(p.Problems[0], "MESSAGE_TOO_LARGE") {
			t.Errorf("got problems %q, want the rejection with its reason, and the deletion", p.Problems)
		}
		r.want("progress", status.ReplayProgress{Records: 210, Sent: 139, Rejected: 1, Missing: 70, Problems: p.Problems}, p)
		_, replayed := r.arrived()
		r.want("replayed records", r.log.Values(200)[70:], replayed)
	})
}

// A replay respects the rate limit, leaves most of it to new records, and can be stopped without affecting
// them.
func TestReplayYieldsToLiveRecords(t *testing.T) {
	for name, limits := range map[string]pace.Config{"a rate limit": {BytesPerSecond: 5000}, "a saturated link": {}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, 8000, limits, kafkasink.ModeAuto)
				ctx, stop := context.WithCancel(t.Context())
				replay, wait := r.start(ctx)
				began, slowest := time.Now(), time.Duration(0)
				for time.Since(began) < 15*time.Second {
					appended := time.Now()
					r.log.Fill(t, 1, 1)
					r.until("a new record is drained", r.isDrained)
					slowest = max(slowest, time.Since(appended))
				}
				t.Logf("the slowest new record took %s; %+v", slowest, replay.Progress())
				if slowest > 3*time.Second {
					t.Errorf("a new record took %s, want at most 3 s", slowest)
				}
				stop()
				if err := wait(); !errors.Is(err, context.Canceled) {
					t.Errorf("Run returned %v, want the error of its context", err)
				}
				p := replay.Progress()
				if limit := limits.BytesPerSecond * 20 / 100; p.Sent == 0 || (limit > 0 && p.Sent > limit) {
					t.Errorf("%d records were sent, want some, within the rate limit", p.Sent)
				}
				r.log.Fill(t, 1, 1)
				r.until("a new record is drained", r.isDrained)
				original, _ := r.arrived()
				r.want("live records", r.log.Values(), original)
			})
		})
	}
}
