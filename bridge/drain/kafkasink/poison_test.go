package kafkasink

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/segstore/batch"
)

// hasRecord returns a function that reports whether a batch contains the record at offset.
func hasRecord(t *testing.T, log *sinktest.Log, offset int64) func(b []byte) bool {
	return func(b []byte) bool {
		for r, err := range batch.Records(b, batch.MaxDecodedBytes) {
			if err != nil {
				t.Error(err)
			}
			if bytes.Equal(r.Value, log.Value(offset)) {
				return true
			}
		}
		return false
	}
}

// The dead-letter queue holds a rejected record as it was stored, even though it was sent with a different
// timestamp.
func TestPoisonRecordIsDeadLettered(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 4)
		appendAt(t, log, 10, time.UnixMilli(1))
		c.failProduce(kerr.InvalidRecord, -1, hasRecord(t, log, 45))
		g := c.drain(setup{}, log.Fill(t, 8, 10))
		c.expectAll(log, 45)
		g.expectDeadLetters("t/0@45-45 INVALID_RECORD")
		for r, err := range batch.Records(g.DLQ.Get("t/0@45-45 INVALID_RECORD").Batch, batch.MaxDecodedBytes) {
			if err != nil {
				t.Fatal(err)
			}
			type summary struct {
				Offset, Timestamp int64
				Value             string
			}
			got := summary{r.Offset, r.Timestamp, string(r.Value)}
			want := summary{Offset: 45, Timestamp: 1, Value: string(log.Value(45))}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("dead-lettered record (-want +got):\n%s", diff)
			}
		}
	})
}

// If a topic rejects all records, the partition stops, and only a few records are dead-lettered.
func TestTopicRejectsAllRecords(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 40)
		fault := c.fail(kerr.InvalidRecord, kmsg.Produce)
		g := c.gateway(setup{}, log)
		g.awaitState(status.DrainStopped)
		if n := len(g.DLQ.Names()); n != drain.MaxRejectedRun {
			t.Errorf("got %d dead-lettered batches, want %d", n, drain.MaxRejectedRun)
		}
		fault.Remove()
		g.Drainer.RetryNow()
		g.finish(log)
		c.expect("t", 0, log.Values()[drain.MaxRejectedRun:])
	})
}

func TestRecordAboveTopicLimitIsDeadLettered(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 3, kfake.BrokerConfigs(map[string]string{"message.max.bytes": "20000"}))
		appendLarge(t, log, 30_000)
		c.drain(setup{}, log.Fill(t, 3, 10)).expectDeadLetters("t/0@30-30 MESSAGE_TOO_LARGE")
		c.expectAll(log, 30)
	})
}

func TestBitFlipOnDisk(t *testing.T) {
	for _, at := range []int{18, 22, 30, 44, batch.HeaderLen + 5} { // CRC, attributes, time, producer, records
		run(t, fmt.Sprintf("byte %d", at), func(t *testing.T) {
			c, log := fakeTopic(t, 10)
			log.Damage(40, at)
			c.drain(setup{}, log).expectDeadLetters("t/0@40-49 DAMAGED_ON_DISK")
			c.expect("t", 0, slices.Delete(log.Values(), 40, 50))
		})
	}
}

// The upstream returns CORRUPT_MESSAGE for a batch that is intact on disk. The batch is resent, not
// dead-lettered.
func TestBitFlipOnUplink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 10)
		c.failProduce(kerr.CorruptMessage, 4, nil)
		c.drain(setup{}, log).expectDeadLetters()
		c.expectAll(log)
	})
}
