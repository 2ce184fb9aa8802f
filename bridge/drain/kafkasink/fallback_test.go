package kafkasink

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// offering returns an option for brokers that support the given requests only up to a version, or not at all
// if the version is -1.
func offering(highest map[kmsg.Key]int16) kfake.Opt {
	versions := withoutZstd()
	for key, version := range highest {
		versions.SetMaxKeyVersion(key.Int16(), version)
	}
	return kfake.MaxVersions(versions)
}

// expectFallback checks that the status has the named fallback, and that its detail contains text.
func expectFallback(t *testing.T, s *Sink, name, text string) {
	t.Helper()
	got := s.Uplink().Fallbacks
	if !slices.ContainsFunc(got, func(f status.Fallback) bool { return f.Name == name && strings.Contains(f.Detail, text) }) {
		t.Errorf("got the fallbacks %q, want %s with %q", got, name, text)
	}
}

// Whatever features the brokers lack, records arrive exactly once across a crash, reports arrive, and the
// status lists the fallbacks.
func TestLimitedBrokers(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		highest   map[kmsg.Key]int16
		fallbacks string
	}{
		"all features": {},
		"Event Hubs":   {map[kmsg.Key]int16{kmsg.Fetch: 6, kmsg.Metadata: 5, kmsg.CreateTopics: 4, kmsg.DescribeProducers: -1}, "no-topic-ids"},
		"oldest versions": {map[kmsg.Key]int16{kmsg.Produce: 3, kmsg.Fetch: 4, kmsg.ListOffsets: 1, kmsg.Metadata: 1, kmsg.CreateTopics: 1,
			kmsg.DescribeConfigs: 0, kmsg.DescribeProducers: -1}, "no-cluster-id, no-topic-ids"},
		"no DescribeConfigs": {map[kmsg.Key]int16{kmsg.DescribeConfigs: -1}, "no-topic-config"},
	} {
		run(t, name, func(t *testing.T) {
			c, log := fakeTopic(t, 30, offering(test.highest))
			g := c.drain(setup{sink: Config{CreateTopics: true}, state: c.drainAndCrash(setup{}, log)}, log.Fill(t, 5, 10))
			c.expectAll(log)
			g = c.gateway(setup{sink: Config{CreateTopics: true}, state: g.State}, log)
			g.AwaitDrained(nil, log.Fill(t, 1, 10))
			await.NoError(t, g.sink.Post(t.Context(), "reports", "plant/a", []byte("1")))
			if u := g.sink.Uplink(); u.FallbackNames() != test.fallbacks {
				t.Errorf("got the fallbacks %q, want %q", u.FallbackNames(), test.fallbacks)
			}
		})
	}
}

func TestNoCodecAndNoTopicSettings(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 30)
		compressed := c.failProduce(kerr.UnsupportedForMessageFormat, -1, func(b []byte) bool {
			h, err := batch.ParseHeader(b)
			return err == nil && h.Codec() != metadata.CodecNone
		})
		c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.CreateTopics}, Err: kerr.PolicyViolation, Count: -1, When: func(req kmsg.Request) bool {
			return len(req.(*kmsg.CreateTopicsRequest).Topics[0].Configs) > 0
		}})
		g := c.gateway(setup{sink: Config{CreateTopics: true}}, log)
		g.AwaitDrained(nil, log)
		c.expectAll(log)
		before := compressed.Hits()
		for range 3 {
			await.NoError(t, g.sink.Post(t.Context(), "reports", "plant/a", []byte(strings.Repeat("report ", 100))))
		}
		if got := len(c.records("reports", 0)); got != 3 {
			t.Errorf("got %d reports, want 3", got)
		}
		if got := compressed.Hits() - before; got != 1 {
			t.Errorf("%d compressed reports were rejected, want only the first", got)
		}
		expectFallback(t, g.sink, drain.NoCompression, `topic "t"`)
		expectFallback(t, g.sink, drain.PartialTopicConfig, `"reports" without cleanup.policy=compact`)
	})
}

// Brokers that accept zstd but can't serve it are not sent zstd.
func TestNoZstdWithOldFetch(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1, offering(map[kmsg.Key]int16{kmsg.Produce: produceZstd, kmsg.Fetch: fetchZstd - 1}))
		g := c.gateway(setup{})
		cursor := drain.NewCursor(0)
		sender, err := g.sink.Open(t.Context(), log.ID, &cursor, drain.OpenOptions{First: true, Locate: func(context.Context, drain.Upstream) error { return nil }})
		await.NoError(t, err)
		defer sender.Close()
		if codecs := sender.Traits().Codecs; len(codecs) == 0 || slices.Contains(codecs, metadata.CodecZstd) {
			t.Errorf("got the codecs %v, want a list without zstd", codecs)
		}
	})
}
