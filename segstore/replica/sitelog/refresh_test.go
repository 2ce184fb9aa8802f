package sitelog

import (
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

func refresh(log *Log) {
	if done := log.Refresh(); done != nil {
		<-done
	}
}

// An acknowledged record can be read immediately on the leader, on a follower, and on a gateway without a
// replica.
func TestRefreshFindsAcknowledgedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 3, 1, 2)
		wasStale := false
		for range 10 {
			for _, n := range site.nodes() {
				log := site.open(n, p)
				site.produce(p, 1)
				wasStale = wasStale || log.HighWatermark() < site.next
				refresh(log)
				if got := log.HighWatermark(); got != site.next {
					t.Fatalf("gateway %d: high watermark %d, want %d", n, got, site.next)
				}
				if raw, err := log.Read(site.next-1, nil, 1); err != nil || len(raw) == 0 {
					t.Fatalf("gateway %d: read %d bytes, %v; want the last record", n, len(raw), err)
				}
			}
		}
		if !wasStale {
			t.Error("no high watermark ever lagged, so Refresh was not tested")
		}
	})
}

// Subscribers do not wait for an unreachable leader.
func TestRefreshWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 3, 1, 3)
		site.produce(p, 1)
		site.setIsolated(true, site.state(p).Leader)
		began := time.Now()
		for _, n := range site.nodes() {
			log := site.open(n, p)
			refresh(log)
			if log.Refresh() != nil {
				t.Errorf("gateway %d queries the unresponsive leader again", n)
			}
		}
		if waited := time.Since(began); waited > 2*refreshTimeout {
			t.Errorf("waited %v, want at most %v", waited, 2*refreshTimeout)
		}
	})
}

// A gateway that has no in-sync replica and has lost its link to the leader learns the high watermark from a
// follower.
func TestRefreshFromFollowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 4, 1, 3)
		log := site.open(site.withoutReplica(p), p)
		site.hanging.Store(int64(site.state(p).Leader))
		site.produce(p, 1)
		refresh(log)
		if got := log.HighWatermark(); got != site.next {
			t.Errorf("high watermark %d, want %d", got, site.next)
		}
	})
}

// Verify queries another gateway even if the local replica appears to be in sync. It does so only
// occasionally, and never blocks for long.
func TestVerify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 2, 1, 2)
		leader := site.state(p).Leader
		log := site.open(3-leader, p)
		site.produce(p, 1)
		if log.HighWatermark() == site.next {
			t.Fatal("the follower's high watermark does not lag, so Verify is not tested")
		}
		<-log.Verify()
		if got := log.HighWatermark(); got != site.next || log.Verify() != nil {
			t.Errorf("high watermark %d, want %d and no further request", got, site.next)
		}

		site.CutSilently(site.Gateways[leader-1])
		time.Sleep(verifyTTL)
		began := time.Now()
		<-log.Verify()
		if waited := time.Since(began); waited != verifyTimeout || log.Verify() != nil {
			t.Errorf("waited %s for an unresponsive gateway, want %s and no further wait", waited, verifyTimeout)
		}
	})
}

// A gateway is cut off, and the others go on without it. Its own metadata still says that it leads, or is in sync.
func TestVerifyAfterCut(t *testing.T) {
	for _, isLeader := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			site, p := newSite(t, 3, 1, 3)
			site.produce(p, 1)
			stale, other := site.state(p).Leader, site.state(p).Leader%3+1
			if !isLeader {
				stale, other = other, stale
			}
			log := site.open(stale, p)
			verify := func() bool {
				time.Sleep(verifyTTL)
				<-log.Verify()
				return log.VerifiedUntil().After(time.Now())
			}
			if !verify() {
				t.Errorf("leader=%t: not verified before the cut", isLeader)
			}
			site.Cut(site.Gateways[stale-1])
			site.Decide()
			site.produceAt(other, p, 1)
			if verify() {
				t.Errorf("leader=%t: verified during the cut", isLeader)
			}
			site.Reconnect(site.Gateways[stale-1])
			if isVerified, hw := verify(), log.HighWatermark(); !isVerified || hw != site.next {
				t.Errorf("leader=%t: after the cut, verified=%t with high watermark %d, want true and %d", isLeader, isVerified, hw, site.next)
			}
		})
	}
}

// A gateway is back and verified, but its metadata is still that from before the cut. The others acknowledge another record.
func TestRefreshAfterCut(t *testing.T) {
	for _, isLeader := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			site, p := newSite(t, 3, 1, 3)
			site.produce(p, 1)
			stale, other := site.state(p).Leader, site.state(p).Leader%3+1
			if !isLeader {
				stale, other = other, stale
			}
			g, log := site.Gateways[stale-1], site.open(stale, p)
			site.Cut(g)
			g.Replicas.SetCutOff(true)
			site.Decide()
			site.ReconnectUninformed(g)
			g.Replicas.SetCutOff(false)
			<-log.Verify() // it has missed nothing so far
			site.produceAt(other, p, 1)
			if !log.VerifiedUntil().After(time.Now()) {
				t.Fatalf("leader=%t: not verified", isLeader)
			}
			refresh(log)
			if hw := log.HighWatermark(); hw != site.next {
				t.Errorf("leader=%t: high watermark %d, want %d", isLeader, hw, site.next)
			}
		})
	}
}

// The other gateway responds only after the callers of Verify have gone on, as it does over a slow link.
func TestVerifyTakesLateResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 2, 1, 2)
		site.produce(p, 1)
		leader := site.state(p).Leader
		log := site.open(leader, p)
		site.CutSilently(site.Gateways[2-leader])
		began := time.Now()
		<-log.Verify()
		if until := log.VerifiedUntil(); !until.IsZero() {
			t.Errorf("verified until %v without a response", until)
		}
		site.Reconnect(site.Gateways[2-leader])
		synctest.Sleep(time.Second)
		if until := log.VerifiedUntil(); !until.After(began) {
			t.Errorf("verified until %v, want after the call at %v", until, began)
		}
	})
}

// The leader fails right after acknowledging a record, so the follower that responds does not know that the
// record is committed.
func TestAckedBelowWithoutReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 4, 1, 3)
		log := site.open(site.withoutReplica(p), p)
		site.setIsolated(true, site.state(p).Leader)
		site.produce(p, 1)
		refresh(log)
		got, ok := log.AckedBelow()
		if hw := log.HighWatermark(); !ok || hw == site.next || got != site.next {
			t.Errorf("high watermark %d, acknowledged below %d; want less than %d, and %[3]d", hw, got, site.next)
		}
	})
}

// The only in-sync replica is gone, so nobody knows which records were acknowledged.
func TestAckedBelowWithoutInSyncReplica(t *testing.T) {
	for _, isFenced := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			site, p := newSite(t, 3, 1, 2)
			leader, stale := site.state(p).Replicas[0], site.state(p).Replicas[1]
			log := site.open(site.withoutReplica(p), p)
			site.Cut(site.Gateways[stale-1])
			site.setIsolated(true, leader)
			if isFenced {
				site.Cut(site.Gateways[leader-1])
			}
			refresh(log)
			if got, ok := log.AckedBelow(); ok {
				t.Errorf("fenced=%t: got offset %d, want none", isFenced, got)
			}
		})
	}
}

// A gateway that responds to Verify is no longer avoided, so a short outage does not hide it for sourceBackoff.
func TestAckedBelowAfterShortOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 2, 1, 1)
		site.produce(p, 1)
		log := site.open(site.withoutReplica(p), p)
		site.setIsolated(true, site.state(p).Leader)
		refresh(log)
		synctest.Wait() // until the poll has failed too, if it does
		site.setIsolated(false, site.state(p).Leader)
		<-log.Verify()
		refresh(log)
		if got, ok := log.AckedBelow(); !ok || got != site.next {
			t.Errorf("got offset %d, %t; want %d", got, ok, site.next)
		}
	})
}

func (site *testSite) withoutReplica(p metadata.PartitionID) metadata.NodeID {
	return site.nodes()[slices.IndexFunc(site.nodes(), func(n metadata.NodeID) bool { return !site.state(p).IsReplica(n) })]
}

// A gateway without a replica opens a log while the leader is frozen. A follower tells it what is acknowledged.
func TestOpenWithFrozenLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 4, 1, 3)
		site.produce(p, 1)
		site.hanging.Store(int64(site.state(p).Leader))
		log := site.open(site.withoutReplica(p), p)
		refresh(log)
		if acked, ok := log.AckedBelow(); acked != 1 || !ok {
			t.Errorf("AckedBelow = %d, %t; want 1, true", acked, ok)
		}
	})
}

// The only replica is on a gateway that is silent. A shutdown ends each wait for it, and no result claims to be current.
func TestStopWaiting(t *testing.T) {
	for name, wait := range map[string]func(*Logs, *Log) (succeeded bool){
		"open": func(logs *Logs, log *Log) bool {
			_, err := logs.Open(metadata.PartitionID{Stream: "s", Partition: 2})
			return err == nil
		},
		"read": func(_ *Logs, log *Log) bool {
			_, err := log.Read(0, nil, 1)
			return err == nil
		},
		"refresh": func(_ *Logs, log *Log) bool {
			refresh(log)
			_, ok := log.AckedBelow()
			return ok
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site, p := newSite(t, 2, 3, 1) // partitions 0 and 2 are on the same gateway
				site.produce(p, 1)
				reader := site.withoutReplica(p)
				logs, log := site.logs[reader], site.open(reader, p)
				site.hanging.Store(int64(site.state(p).Leader))
				began := time.Now()
				time.AfterFunc(time.Second, logs.StopWaiting)
				for range 2 { // one that is under way, and a later one
					if wait(logs, log) || time.Since(began) != time.Second {
						t.Fatalf("it ended after %s, want a failure after 1s", time.Since(began))
					}
				}
			})
		})
	}
}

// stuck has a replica that counts as in sync, but receives nothing. It stands for a gateway whose link passes only small
// packets, and is the replica of a partition to which nothing is produced.
type stuck struct{ Replicas }

func (s stuck) Readable(p metadata.PartitionID) (*segstore.Log, bool) {
	p.Partition++
	log, _ := s.Replicas.Readable(p)
	return log, true
}

func TestRefreshWithStuckReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, p := newSite(t, 3, 2, 3)
		n := site.state(p).Leader%3 + 1
		site.logs[0] = New(Config{Replicas: stuck{site.Gateways[n-1].Replicas}, Peers: testPeers{site, n}, Logger: slog.New(slog.DiscardHandler)})
		log := site.open(0, p)
		site.produce(p, 1)
		time.Sleep(time.Minute) // no lapse is recent
		<-log.Verify()
		site.produce(p, 1)
		refresh(log)
		if hw := log.HighWatermark(); hw != site.next {
			t.Errorf("high watermark %d, want %d", hw, site.next)
		}
	})
}
