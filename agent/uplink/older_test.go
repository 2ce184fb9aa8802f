package uplink

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
	"cistern/segstore/vfs/vfstest"
)

// adoptingSite is a site in which another gateway drains two adopted streams, older and old.
type adoptingSite struct {
	Site
	image   *metadata.Image
	isDown  bool   // this gateway's uplink
	sending string // according to the other gateway
}

type quorumOf struct {
	metadata.Quorum
	site *adoptingSite
}

func (q quorumOf) Image() *metadata.Image { return q.site.image }

var older, old = metadata.AdoptedName(1, 1, "mqtt"), metadata.AdoptedName(2, 1, "mqtt")

func (s *adoptingSite) PeerSends(_ metadata.NodeID, orphaned string) bool {
	return orphaned == s.sending
}
func (s *adoptingSite) SendingOrphans() []string { return nil }

func (s *adoptingSite) UplinkState() string {
	if s.isDown {
		return status.UplinkDown
	}
	return status.UplinkUp
}

func (s *adoptingSite) setBacklog(stream string, records int64) {
	s.image = s.image.Clone()
	s.image.Streams[stream] = &metadata.StreamState{Config: metadata.StreamConfig{Name: stream, Partitions: 1}, Partitions: []metadata.PartitionState{{Leader: 2}}}
	s.image.Drains[metadata.PartitionID{Stream: stream}] = metadata.Drain{Backlog: records}
}

// Newer records wait for an adopted backlog as long as it makes progress, and otherwise for a minute of uplink time.
func TestNewerRecordsWaitOnlyForProgress(t *testing.T) {
	const hour = 3600
	for name, c := range map[string]struct {
		at   func(s *adoptingSite, second int)
		want int // seconds until the newer records are sent
	}{
		"no progress":                  {func(*adoptingSite, int) {}, 60},
		"another stream is being sent": {func(s *adoptingSite, _ int) { s.sending = metadata.AdoptedName(1, 1, "other") }, 60},
		"it drains slowly":             {func(s *adoptingSite, second int) { s.setBacklog(old, int64(100-second/50)) }, 5000},
		"it stops halfway":             {func(s *adoptingSite, second int) { s.setBacklog(old, int64(1000-min(second, 500))) }, 560},
		"a batch takes an hour": {func(s *adoptingSite, second int) {
			s.sending = map[bool]string{true: old}[second <= hour]
		}, hour + 60},
		"an outage, noticed late":                      {func(s *adoptingSite, second int) { s.isDown = second > 50 && second <= hour }, hour + 60},
		"the uplink works for 30 s in each 10 minutes": {func(s *adoptingSite, second int) { s.isDown = second%600 > 30 }, 1228},
		"its turn comes after an older one":            {func(s *adoptingSite, second int) { s.setBacklog(older, int64(max(0, hour-second))) }, hour + 64},
		"an older one is stalled too":                  {func(s *adoptingSite, _ int) { s.setBacklog(older, 1) }, 119},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &adoptingSite{image: metadata.NewImage()}
				s.setBacklog(old, 1000)
				store := newStore(t, vfstest.NewPowerCut(), 1)
				o := newOrphans(Config{Store: store, Site: s, Quorum: quorumOf{site: s}, Replicas: replica.NewManager(replica.Config{Store: store})}, nil, s)
				second := 0
				for ; second < 2*hour; second++ {
					c.at(s, second)
					o.updateTimers()
					if !o.AwaitsOlder(metadata.PartitionID{Stream: "mqtt"}) {
						break
					}
					time.Sleep(time.Second)
				}
				if second != c.want {
					t.Errorf("the newer records have waited for %d s, want %d s", second, c.want)
				}
			})
		})
	}
}

// The same goes for an orphaned log that only this gateway has.
func TestLocalOrphanStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore(t, vfstest.NewPowerCut(), 1)
		commitRecord(t, store, 0)
		log := store.Log(metadata.PartitionID{Stream: "s"})
		name, err := store.OrphanStream("s")
		await.NoError(t, err)
		s := &adoptingSite{image: metadata.NewImage()}
		o := newOrphans(Config{Store: store, Quorum: quorumOf{site: s}, Replicas: replica.NewManager(replica.Config{Store: store})}, nil, s)
		for range 2 {
			start := time.Now()
			for !o.IsStalled(name) && time.Since(start) < time.Hour {
				time.Sleep(time.Second)
			}
			if waited := time.Since(start); waited != orphanWaitTimeout {
				t.Errorf("with %d records drained: stalled after %s, want %s", log.Released(), waited, orphanWaitTimeout)
			}
			log.Release(1)
		}
	})
}
