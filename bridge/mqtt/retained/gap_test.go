package retained

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/vfs/vfstest"
)

// rot damages the record that has the given payload.
func (s *site) rot(payload string) {
	f, err := s.disk.Open("store/segments/00000000.seg")
	await.NoError(s.t, err)
	content := make([]byte, 64<<10)
	_, err = f.ReadAt(content, 0)
	await.NoError(s.t, err)
	_, err = f.WriteAt([]byte("rot"), int64(bytes.Index(content, []byte(payload))))
	await.NoError(s.t, err)
}

// newReplica returns a second small disk, for a gateway that shares the table of s.
func (s *site) newReplica() *site {
	r := &site{t: s.t, disk: vfstest.NewPowerCut(), dir: s.dir, tableOf: s}
	r.lead("a")
	r.open(4 << 20)
	c, _ := s.store.Stream("mqtt")
	await.NoError(s.t, r.store.PutStream(c))
	return r
}

// Retention deletes a retained message that a disk has damaged, before it has reached the table. That is a loss only if
// the other disk has damaged it too.
func TestRetentionDeletesDamagedRecord(t *testing.T) {
	type variant struct {
		damaged                string // the names of the gateways; a leads
		otherDeletes, restarts bool
		age                    time.Duration
	}
	var variants []variant
	for _, damaged := range []string{"a", "b", "ab"} {
		for _, age := range []time.Duration{0, 2 * updateInterval} {
			variants = append(variants, variant{damaged, false, false, age}, variant{damaged, true, false, age}, variant{damaged, true, true, age})
		}
	}
	for _, v := range variants {
		t.Run(fmt.Sprintf("%+v", v), func(t *testing.T) {
			inSmallSite(t, func(t *testing.T, s *site) {
				disks := map[string]*site{"a": s, "b": s.newReplica()}
				defer disks["b"].close()
				gateways := map[string]*gateway{}
				for name, disk := range disks {
					gateways[name] = disk.start(name)
					defer func() { gateways[name].stop() }()
					disk.publish(0, "valve", "open")
				}
				time.Sleep(v.age)
				for name, disk := range disks {
					disk.publish(0, "lamp", "on")
					disk.publish(0, "valve", "closed")
					if v.restarts {
						gateways[name].table.cut()
					}
				}
				for name, disk := range disks {
					isDamaged := strings.Contains(v.damaged, name)
					if isDamaged {
						disk.rot("closed")
						disk.down.Store(true) // the repair takes longer than retention
					}
					if isDamaged || v.otherDeletes {
						disk.displaceAll()
					}
					disk.down.Store(false)
					if v.restarts {
						gateways[name].stop()
						gateways[name] = disk.start(name)
					}
				}
				time.Sleep(2 * updateInterval)

				lines := append(s.incidents(), disks["b"].incidents()...)
				if isLost := v.damaged == "ab"; isLost != (len(lines) > 0) {
					t.Errorf("the message is lost: %t, but the gateways reported %q", isLost, lines)
				}
				if v.damaged != "ab" {
					gateways["a"].expect(t, map[string]string{"valve": "closed", "lamp": "on"})
				}
				if position := gateways["a"].From(metadata.PartitionID{Stream: "mqtt"}); position != 3 {
					t.Errorf("the table's position is %d, want 3: the end of the log", position)
				}
			})
		})
	}
}

// The only disk damages a record in which the leader has already found no retained message.
func TestDamageAfterUpdateIsNoLoss(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		defer g.stop()
		s.publish(0, "sensor", "a reading", func(p *packet.Publish) { p.Retain = false })
		time.Sleep(2 * updateInterval)
		s.rot("a reading")
		s.displaceAll()
		time.Sleep(2 * gapTimeout)
		if lines := s.incidents(); len(lines) > 0 {
			t.Errorf("nothing was lost, but the gateway reported %q", lines)
		}
	})
}

// No replica has one record. That is reported, and the messages on both sides of it reach the table.
func TestMessagesAroundLostRecord(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.publish(0, "before", "1")
		s.publish(0, "valve", "half open")
		s.publish(0, "after", "2")
		s.rot("half open")
		g := s.start("a")
		defer g.stop()
		time.Sleep(2 * updateInterval)
		if _, messages, _ := s.counts(); messages != 2 || len(s.incidents()) != 1 {
			t.Errorf("the table has %d messages, want 2; incidents: %q, want one", messages, s.incidents())
		}
		g.expect(t, map[string]string{"before": "1", "after": "2"})
	})
}

// A batch whose header says that nothing in it is retained is not decompressed. One that does not say so is.
func TestOnlyUnmarkedBatchesAreDecompressed(t *testing.T) {
	for _, isMarked := range []bool{false, true} {
		b := batch.NewBuilder(metadata.CodecGzip)
		_, err := b.Append(&batch.Record{Value: make([]byte, 1000), Headers: []batch.RecordHeader{{Key: record.HeaderRetain, Value: []byte("1")}}})
		await.NoError(t, err)
		if isMarked {
			b.MarkNoneRetained() // untrue, so that the result shows whether the records were searched
		}
		encoded, err := b.AppendTo(nil, batch.NoProducer)
		await.NoError(t, err)
		h, _ := batch.ParseHeader(encoded)
		if found := new(collector).mayHaveRetained(&logreader.Batch{Header: h, Encoded: encoded}); found == isMarked {
			t.Errorf("with NoneRetained %t, the retained record was found: %t", isMarked, found)
		}
	}
}

// Retention deletes a damaged record while the leader is trying to read it. The other gateway must still get its turn.
func TestGapOpensDuringUpdate(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		other := s.newReplica()
		defer other.close()
		a, b := s.start("a"), other.start("b")
		defer a.stop()
		defer b.stop()
		s.publish(0, "valve", "closed")
		other.publish(0, "valve", "closed")
		s.rot("closed")
		s.down.Store(true)
		s.onNextLog.Store(new(s.displaceAll))
		time.Sleep(3 * updateInterval)
		s.down.Store(false)
		if s.onNextLog.Load() != nil {
			t.Fatal("the leader has not tried to read the damaged record")
		}
		if lines := s.incidents(); len(lines) > 0 {
			t.Errorf("got the incidents %q, want none", lines)
		}
		a.expect(t, map[string]string{"valve": "closed"})
	})
}
