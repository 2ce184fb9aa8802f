package site

import (
	"log/slog"
	"testing"

	"cistern/agent/config"
	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// A bridge waives the backlog only once it is committed, and not on a disk that was nearly full before.
func TestBacklogPolicy(t *testing.T) {
	type start struct {
		hasBridge, mayRollBack, isDiskLow, awaitsSite bool
		keptAtFirst, keptOnceCommitted                bool
	}
	for name, starts := range map[string][]start{
		"first bridge is rolled out":  {{hasBridge: true, mayRollBack: true, isDiskLow: true, keptAtFirst: true}},
		"later change is rolled out":  {{hasBridge: true}, {hasBridge: true, mayRollBack: true}},
		"bridge returns in a rollout": {{hasBridge: true}, {keptAtFirst: true, keptOnceCommitted: true}, {hasBridge: true, mayRollBack: true, keptAtFirst: true}},
		"disk was low":                {{isDiskLow: true, keptAtFirst: true, keptOnceCommitted: true}, {hasBridge: true, keptAtFirst: true, keptOnceCommitted: true}},
		"site config came late":       {{isDiskLow: true, awaitsSite: true, keptAtFirst: true, keptOnceCommitted: true}, {hasBridge: true}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			logger := slog.New(slog.DiscardHandler)
			for i, start := range starts {
				c := config.Default()
				c.Gateway.Data = dir
				if start.hasBridge {
					c.Bridges = make([]config.Bridge, 1)
					c.Bridges[0].Topics = topicmap.Rules{{Filter: "#", Direction: topicmap.Out}}
				}
				store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 16 << 20, Logger: logger})
				await.NoError(t, err)
				gateway := fakeGateway{isDiskLow: start.isDiskLow, mayRollBack: start.mayRollBack}
				s, err := Open(Config{Dir: Dir{Config: &c, Store: store, Logger: logger}, Live: func() *config.Config { return &c }, SiteConfig: gateway, DiskQuota: gateway})
				await.NoError(t, err)
				check := func(when string, want bool) {
					if stream, _ := store.Stream(metadata.DefaultStream); stream.Drains() != want {
						t.Errorf("start %d, %s: the backlog is kept: %t, want %t", i, when, !want, want)
					}
				}
				check("at first", start.keptAtFirst)
				s.UpdateBacklogPolicy(!start.awaitsSite)
				check("once committed", start.keptOnceCommitted)
				await.NoError(t, s.Close())
				await.NoError(t, store.Close())
			}
		})
	}
}
