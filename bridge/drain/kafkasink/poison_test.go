package kafkasink

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// refuse makes the broker refuse batches that begin with these sequence numbers.
func (c *testCentre) refuse(e *kerr.Error, sequences ...int32) {
	c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: e, Count: -1, When: func(req kmsg.Request) bool {
		for _, topic := range req.(*kmsg.ProduceRequest).Topics {
			for _, p := range topic.Partitions {
				h, err := batch.ParseHeader(p.Records)
				if err == nil && slices.Contains(sequences, h.Sequence) {
					return true
				}
			}
		}
		return false
	}})
}

// refuseRecord makes the broker refuse all batches with a certain record.
func (c *testCentre) refuseRecord(t *testing.T, e *kerr.Error, log *fakeLog, offset int64) *kfake.FaultHandle {
	return c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: e, Count: -1, When: func(req kmsg.Request) bool {
		for r, err := range batch.Records(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records, batch.DecodedBytesMax) {
			if err != nil {
				t.Error(err)
			}
			if string(r.Value) == log.value(offset) {
				return true
			}
		}
		return false
	}})
}

func TestPoisonRecordIsQuarantined(t *testing.T) {
	for _, e := range []*kerr.Error{kerr.MessageTooLarge, kerr.InvalidRecord, kerr.RecordListTooLarge} {
		run(t, e.Message, func(t *testing.T) {
			c := fakeCentre(t, kfake.SeedTopics(1, "poison"))
			log := newLog("poison", 0)
			log.fill(t, 4, 10)
			stored := log.appendAt(t, 10, metadata.CodecNone, 1, 0)
			log.fill(t, 8, 10)
			c.refuseRecord(t, e, log, 45)
			g := c.gateway(setup{}, log)
			g.awaitDrained(log)
			s := g.drainer.Status().Partitions[0]
			g.stop()
			c.expect("poison", 0, log.id, append(offsets(0, 45), offsets(46, 130)...))
			want := fmt.Sprintf("poison/0@45-45 %s", e.Message)
			if got := g.quarantine.names(); !slices.Equal(got, []string{want}) {
				t.Errorf("quarantine holds %v, want %s", got, want)
			}
			for r, err := range batch.Records(g.quarantine.kept[want].Batch, batch.DecodedBytesMax) {
				if err != nil || r.Offset != 45 || r.Timestamp != 1 || string(r.Value) != log.value(45) || !bytes.Contains(stored, r.Value) {
					t.Errorf("record in the quarantine: got %+v, %v; want the record at offset 45 unchanged", r, err)
				}
			}
			if s.Quarantined != 1 || s.Missed != 0 {
				t.Errorf("status: got %d quarantined, %d missed records; want 1 and 0", s.Quarantined, s.Missed)
			}
		})
	}
}

// If a topic refuses all records, the partition stops, and only a few records are quarantined.
func TestTopicRefusesAllRecords(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "all"))
		fault := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.InvalidRecord, Count: -1})
		log := newLog("all", 0).fill(t, 40, 10)
		g := c.gateway(setup{}, log)
		g.waitUntil("the partition is stopped", func(s drain.Status) bool { return s.Partitions[0].State == drain.StateStopped })
		if n := len(g.quarantine.names()); n != drain.RefusedRunMax {
			t.Errorf("got %d quarantined batches, want %d", n, drain.RefusedRunMax)
		}
		fault.Remove()
		g.drainer.RetryNow()
		g.awaitDrained(log)
		g.stop()
		c.expect("all", 0, log.id, offsets(drain.RefusedRunMax, 400))
	})
}

func TestFullQuarantineStopsPartition(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "full"))
		fault := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.InvalidRecord, Count: -1})
		log := newLog("full", 0).fill(t, 5, 10)
		q := &fakeQuarantine{err: errors.New("no space left")}
		g := c.gateway(setup{quarantine: q}, log)
		g.waitUntil("the partition is stopped with the reason", func(s drain.Status) bool {
			return s.Partitions[0].State == drain.StateStopped && strings.Contains(s.Partitions[0].Reason, "no space left")
		})
		fault.Remove()
		g.drainer.RetryNow()
		g.awaitDrained(log)
		g.stop()
		c.expect("full", 0, log.id, offsets(0, 50))
	})
}

func TestRecordAboveTopicLimitIsQuarantined(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "large"), kfake.BrokerConfigs(map[string]string{"message.max.bytes": "20000"}))
		log := newLog("large", 0).fill(t, 3, 10)
		log.appendAt(t, 1, metadata.CodecNone, time.Now().UnixMilli(), 30_000)
		log.fill(t, 3, 10)
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		g.stop()
		c.expect("large", 0, log.id, append(offsets(0, 30), offsets(31, 61)...))
		if got := g.quarantine.names(); !slices.Equal(got, []string{"large/0@30-30 MESSAGE_TOO_LARGE"}) {
			t.Errorf("quarantine holds %v, want the record at offset 30", got)
		}
	})
}

func TestBitFlipOnFlash(t *testing.T) {
	for _, at := range []int{18, 22, 30, 44, batch.HeaderLen + 5} { // CRC, attributes, time, producer, records
		run(t, fmt.Sprintf("byte %d", at), func(t *testing.T) {
			c := fakeCentre(t, kfake.SeedTopics(1, "flip"))
			log := newLog("flip", 0).fill(t, 10, 10)
			log.batches[4][at] ^= 0x10
			g := c.gateway(setup{}, log)
			g.awaitDrained(log)
			g.stop()
			c.expect("flip", 0, log.id, append(offsets(0, 40), offsets(50, 100)...))
			if got := g.quarantine.names(); !slices.Equal(got, []string{"flip/0@40-49 DAMAGED_ON_FLASH"}) {
				t.Errorf("quarantine holds %v, want the batch at offset 40", got)
			}
		})
	}
}

// The centre returns CORRUPT_MESSAGE for a batch that is good on flash. The batch is sent again, not quarantined.
func TestBitFlipOnUplink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "wire"))
		fault := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.CorruptMessage, Count: 4})
		log := newLog("wire", 0).fill(t, 10, 10)
		g := c.gateway(setup{}, log)
		g.waitUntil("the status has the reason, or all faults are over", func(s drain.Status) bool {
			return strings.Contains(s.Partitions[0].Reason, "on the way changes data") || fault.Hits() == 4
		})
		g.awaitDrained(log)
		g.stop()
		c.expect("wire", 0, log.id, offsets(0, 100))
		if got := g.quarantine.names(); len(got) != 0 {
			t.Errorf("quarantine holds %v, want nothing", got)
		}
	})
}
