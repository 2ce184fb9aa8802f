package uplink

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/kept"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/bridge/auth/certs"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/ingest/ingesttest"
	"cistern/segstore/table"
	"cistern/segstore/vfs"
)

// gateway is the Upstream of a standalone gateway.
type gateway struct {
	*Upstream
	records *ingest.Accumulator
	table   *table.Table // of the kept records
	close   func()
}

// newConfig returns the config of a gateway with a new data directory.
func newConfig(t *testing.T, toml string) *config.Config {
	t.Helper()
	c, err := config.Parse("test", []byte(toml))
	if err != nil {
		t.Fatal(err)
	}
	c.Gateway.Name, c.Gateway.Data = "g", t.TempDir()
	return &c
}

// noHistory knows no boots and no retained messages.
type noHistory struct{}

func (noHistory) BootAt(string) (int64, bool)   { return 0, false }
func (noHistory) ExpectsTime() bool             { return false }
func (noHistory) Now() (time.Time, bool)        { return time.Now(), true }
func (noHistory) Shaper() *rebatch.Shaper       { return nil }
func (noHistory) IsCurrent(string, []byte) bool { return false }

// fakeSite is what Cursors need of a site.
type fakeSite struct {
	Site
	isStandalone  bool
	drainsNothing atomic.Bool
	propose       func(context.Context, metadata.Change) (metadata.Result, error)
}

func (s *fakeSite) IsStandalone() bool { return s.isStandalone }

func (s *fakeSite) Propose(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	return s.propose(ctx, c)
}

func (s *fakeSite) EffectiveConfig(c metadata.StreamConfig) metadata.StreamConfig {
	c.SiteOnly = metadata.Inverted(s.drainsNothing.Load())
	return c
}

// today is the time of all gateways, so that the day does not change during a test.
var today = time.Now()

func open(t *testing.T, toml string) *gateway { return openWith(t, newConfig(t, toml)) }

// openWith opens a gateway that is closed when the test ends. Its drain does not run.
func openWith(t *testing.T, c *config.Config) *gateway { return openOn(t, c, vfs.OS) }

func openOn(t *testing.T, c *config.Config, disk vfs.FS) *gateway {
	t.Helper()
	journal := segstore.Config{Dir: c.Gateway.Data, MaxBytes: c.Storage.MaxBytes, SegmentBytes: c.Internal.SegmentBytes, FS: disk, Logger: sinktest.Logger(),
		Clock: segstore.Clock{Sleep: func(time.Duration) {}}} // a store sleeps while holding a lock, which stalls virtual time
	store, err := segstore.Open(journal)
	if err != nil {
		t.Fatal(err)
	}
	s, err := site.Open(site.Config{Dir: site.Dir{Config: c, Store: store, Logger: journal.Logger}, Live: func() *config.Config { return c }, SiteConfig: new(siteconfig.Dir)})
	if err != nil {
		t.Fatal(err)
	}
	records := ingest.New(ingest.Config{Store: store})
	keptTable := (&streams.Tables{Store: store, Site: s, Records: records}).Open(kept.TableConfig())
	queues := kept.Open(kept.Config{Store: store, Journal: journal, Site: s, Replicas: s.Replicas, Records: records, Table: keptTable, Logger: journal.Logger})
	g := &gateway{records: records, table: keptTable, Upstream: newUpstream(Config{
		File: c, Store: store, Kept: queues, Credentials: new(certs.CredentialSet), Logger: journal.Logger,
		Site: s, Replicas: s.Replicas, Quorum: s.Quorum, Time: noHistory{}, Retained: noHistory{},
		Now: func() time.Time { return today },
	})}
	g.close = sync.OnceFunc(func() {
		g.records.Close()
		g.SaveCounts()
		if err := errors.Join(store.Close(), queues.Close()); err != nil && !errors.Is(err, errPower) {
			t.Error(err)
		}
	})
	t.Cleanup(g.close)
	if err := g.open(); err != nil {
		t.Fatal(err)
	}
	return g
}

// append appends a record, and waits until it is acknowledged.
func (g *gateway) append(t *testing.T, p metadata.PartitionID, r batch.Record) {
	t.Helper()
	if err := ingesttest.Append(t.Context(), g.records, p, r); err != nil {
		t.Fatal(err)
	}
}

func (g *gateway) status() *api.Document {
	d := new(api.Document)
	g.Describe(d)
	return d
}

// The options in the uplink section reach the drain, the limiter and the sink.
func TestUplinkOptions(t *testing.T) {
	a := open(t, `
[[stream]]
name = "mqtt"

[[stream]]
name = "alarms"
lane = "alarm"

[uplink]
order = "live_first"
bytes_per_second = 20000
daily_bytes = "1MiB"
schedule = ["00:00-12:00", "12:00-24:00"]
linger = "2s"

[uplink.kafka]
brokers = ["127.0.0.1:1"]
mode = "at_least_once"
`)
	c := a.drainConfig()
	gotFields := map[string]any{
		"order":          c.Order,
		"adds IDs":       c.AddsIDs,
		"lane of alarms": c.LaneFor("alarms"),
		"lane of mqtt":   c.LaneFor("mqtt"),
	}
	wantFields := map[string]any{"order": drain.OrderLiveFirst, "adds IDs": true, "lane of alarms": "alarm", "lane of mqtt": "normal"}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("drain configuration (-want +got):\n%s", diff)
	}
	if c.Limiter == nil {
		t.Error("the drain has no limiter")
	}
	if c.Linger != 2*time.Second {
		t.Errorf("linger: got %s, want 2s", c.Linger)
	}
	for _, lane := range []string{"alarm", "normal"} {
		a.limiter.Reserve(pace.Class{Lane: lane}, 10)
	}
	s := a.limiter.Status()
	want := status.Pacing{
		Open: true, Schedule: []string{"00:00-12:00", "12:00-24:00"}, BytesToday: 20, DailyBytes: 1 << 20, BytesPerSecond: 20_000, InFlight: 20,
		Classes: []status.PacingClass{{Lane: "alarm", InFlight: 10, Sent: 10}, {Lane: "normal", InFlight: 10, Sent: 10}},
	}
	if diff := cmp.Diff(want, s); diff != "" {
		t.Errorf("status (-want +got):\n%s", diff)
	}
	k, err := a.kafkaConfig()
	await.NoError(t, err)
	if k.Mode != kafkasink.ModeAtLeastOnce {
		t.Errorf("k.Mode = %v, want %v", k.Mode, kafkasink.ModeAtLeastOnce)
	}
	if k.Client.Dial == nil {
		t.Error("the Kafka client has no dialer")
	}
}

// By default, ordering is strict and the limiter has no limits.
func TestUplinkDefaults(t *testing.T) {
	a := open(t, "[uplink.kafka]\nbrokers = ['127.0.0.1:1']")
	if c := a.drainConfig(); c.Order != drain.OrderStrict || c.Linger != time.Second {
		t.Errorf("drain configuration: got %+v, want strict order and a linger of 1s", c)
	}
	if s := a.limiter.Status(); s.IsLimiting() {
		t.Errorf("got limits %+v, want none", s)
	}
	k, err := a.kafkaConfig()
	if err != nil || k.Mode != kafkasink.ModeAuto || k.Topic != "{stream}" {
		t.Errorf("Kafka configuration: got %+v, %v; want mode %v, topic {stream}", k, err, kafkasink.ModeAuto)
	}
}

// The config and the sink use the same names for modes.
func TestModes(t *testing.T) {
	for name, want := range map[string]kafkasink.Mode{
		"auto": kafkasink.ModeAuto, "sequence": kafkasink.ModeSequence, "at_least_once": kafkasink.ModeAtLeastOnce,
	} {
		c, err := config.Parse("f", []byte("[uplink.kafka]\nmode = '"+name+"'"))
		if err != nil {
			t.Fatal(err)
		}
		if m, err := kafkasink.ParseMode(c.Uplink.Kafka.Mode); err != nil || m != want {
			t.Errorf("%q: got %v, %v; want %v", name, m, err, want)
		}
	}
}

// Today's byte count survives a restart.
func TestPaceStateSurvivesRestart(t *testing.T) {
	a := open(t, "[uplink]\ndaily_bytes = '1MiB'\nkafka.brokers = ['127.0.0.1:1']")
	<-a.limiter.Reserve(pace.Class{}, 12_345).Granted()
	a.close()
	if s := openWith(t, a.config).limiter.Status(); s.BytesToday != 12_345 {
		t.Errorf("after the restart: got %d bytes, want 12345", s.BytesToday)
	}
}

func TestPaceEncoding(t *testing.T) {
	for _, m := range []pace.State{{}, {Day: "2026-11-22", Used: 1 << 50}, {Used: 7, UpAt: time.Unix(1795348800, 0)}} {
		if got, err := decodePace(encodePace(m)); err != nil || got != m {
			t.Errorf("got %+v, %v; want %+v", got, err, m)
		}
	}
	for _, text := range []string{"", "2026-11-22", "2026-11-22 x 0", "2026-11-22 -1 0", "2026-11-22 1 x", "a b c d"} {
		if m, err := decodePace(text); err == nil {
			t.Errorf("%q: got %+v, want an error", text, m)
		}
	}
}
