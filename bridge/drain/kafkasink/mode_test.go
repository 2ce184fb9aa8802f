package kafkasink

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/record"
	"cistern/segstore/batch"
)

func TestParseMode(t *testing.T) {
	for _, m := range []Mode{ModeAuto, ModeSequence, ModeAtLeastOnce} {
		if got, err := ParseMode(m.String()); got != m || err != nil {
			t.Errorf("ParseMode(%q) = %v, %v", m, got, err)
		}
	}
	if got, err := ParseMode(""); got != ModeAuto || err != nil {
		t.Errorf(`ParseMode("") = %v, %v; want auto`, got, err)
	}
	if _, err := ParseMode("exactly_once"); err == nil || !strings.Contains(err.Error(), "at_least_once") {
		t.Errorf("unknown mode: got %v, want an error with the valid modes", err)
	}
}

// In at_least_once mode every record has an ID, which its duplicates share.
func TestRecordIDs(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newUpstream(t).forMode(ModeAtLeastOnce)
		log := c.newLog(20)
		crashed := c.drainAndCrash(setup{}, log)
		c.drain(setup{state: crashed}, log.Fill(t, 5, 10))
		c.expectAll(log)

		ids := map[string]string{}
		n := 0
		for _, r := range c.records(log.ID.Stream, 0) {
			id := ""
			for _, h := range r.Headers {
				if h.Key == record.HeaderID {
					id = string(h.Value)
				}
			}
			if id == "" {
				t.Fatalf("record without an id: %s", r.Value)
			}
			if other, seen := ids[id]; seen && other != string(r.Value) {
				t.Fatalf("two records have the id %s: %s and %s", id, other, r.Value)
			}
			ids[id] = string(r.Value)
			n++
		}
		if len(ids) != 250 || n <= 250 {
			t.Errorf("got %d records with %d ids, want 250 ids and some duplicates", n, len(ids))
		}
	})
}

// After a mode change, the drain resumes from its position, even after a crash.
func TestModeChanges(t *testing.T) {
	t.Parallel()
	for _, from := range modes {
		for _, to := range modes {
			for _, crashed := range []bool{false, true} {
				if crashed && from == ModeAtLeastOnce {
					continue // records in doubt are sent again
				}
				run(t, fmt.Sprintf("%s to %s, crashed %v", from, to, crashed), func(t *testing.T) {
					c, log := fakeTopic(t, 30)
					s := setup{sink: Config{Mode: from}}
					if crashed {
						s.state = c.drainAndCrash(s, log)
					} else {
						s.state = c.drain(s, log).State
					}
					for _, s.sink.Mode = range []Mode{to, from} {
						c.drain(s, log.Fill(t, 5, 10))
					}
					c.expectAll(log)
				})
			}
		}
	}
}

// Brokers older than Kafka 2.8 receive all records, and the status says that exactly-once delivery is not
// guaranteed.
func TestOldBrokers(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		release          string
		configured, want Mode
		lacks            string
	}{
		{"2.8", ModeAuto, ModeSequence, ""},
		{"2.8", ModeSequence, ModeSequence, ""},
		{"2.7", ModeAuto, ModeSequence, "lack DescribeProducers"},
		{"2.5", ModeSequence, ModeSequence, "lack DescribeProducers"},
		{"2.5", ModeAtLeastOnce, ModeAtLeastOnce, ""},
		{"2.3", ModeAuto, ModeAtLeastOnce, "lack InitProducerID"},
		{"2.3", ModeSequence, ModeSequence, "lack InitProducerID"},
		{"2.3", ModeAtLeastOnce, ModeAtLeastOnce, ""},
	} {
		run(t, fmt.Sprint(tt.configured, " at ", tt.release), func(t *testing.T) {
			versions := kversion.FromString(tt.release)
			versions.SetMaxKeyVersion(int16(kmsg.Produce), produceZstd-1) // see virtual
			c, log := fakeTopic(t, 5, kfake.MaxVersions(versions))
			u := c.drain(setup{sink: Config{Mode: tt.configured}}, log).sink.Uplink()
			if u.Mode != tt.want.String() || u.ModeReason == "" || !strings.Contains(u.ModeReason, u.TooOld) {
				t.Errorf("got mode %q, reason %q; want %s, and a reason with %q", u.Mode, u.ModeReason, tt.want, u.TooOld)
			}
			if !strings.Contains(u.TooOld, tt.lacks) || (tt.lacks == "" && u.TooOld != "") {
				t.Errorf("got too old: %q, want %q", u.TooOld, tt.lacks)
			}
			c.expectAll(log)
		})
	}
}

func TestBrokersWithoutFetch(t *testing.T) {
	c := selectMode(ModeAuto, map[kmsg.Key]int16{kmsg.Produce: 9, kmsg.InitProducerID: 4, kmsg.ListOffsets: 6, kmsg.DescribeProducers: 0})
	if c.mode != ModeAtLeastOnce || !strings.Contains(c.tooOld, "lack Fetch") {
		t.Errorf("got %+v, want at_least_once, since Fetch is missing", c)
	}
}

// If the batches left in doubt by sequence mode can't be looked up, at_least_once mode continues anyway.
func TestModeChangeWithoutLookup(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 30)
		crashed := c.drainAndCrash(setup{}, log)
		fault := c.fail(kerr.TopicAuthorizationFailed, kmsg.DescribeProducers, kmsg.Fetch)
		c.forMode(ModeAtLeastOnce).drain(setup{state: crashed}, log.Fill(t, 5, 10))
		fault.Remove()
		c.expectAll(log)
	})
}

// A broker offers InitProducerID but rejects batches that have a producer ID. The gateway switches modes and
// reports it.
func TestBrokerRejectsProducerIDs(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 5)
		c.failProduce(kerr.UnsupportedForMessageFormat, -1, func(b []byte) bool {
			h, err := batch.ParseHeader(b)
			return err != nil || h.Producer.ID >= 0
		})
		g := c.gateway(setup{}, log)
		g.AwaitDrained(nil, log)
		if u := g.sink.Uplink(); u.Mode != ModeAtLeastOnce.String() || !strings.Contains(u.TooOld, "reject batches with a producer id") {
			t.Errorf("got mode %q and the note %q, want at_least_once and the reason", u.Mode, u.TooOld)
		}
		g.Stop()
		c.expectAll(log)
	})
}

// For a while, a broker rejects every batch, with a code that could also mean that it rejects producer IDs.
// Whenever that ends, the gateway is in sequence mode.
func TestTemporaryRejectionKeepsTheMode(t *testing.T) {
	t.Parallel()
	for rejected := 1; rejected < 16; rejected++ {
		for _, hasDrained := range []bool{true, false} {
			if !hasDrained && rejected < 6 {
				continue // a new gateway can't tell a fault that ends during its one try from a broker without producer IDs
			}
			run(t, fmt.Sprintf("%d batches, has drained: %v", rejected, hasDrained), func(t *testing.T) {
				c, log := fakeTopic(t, 3)
				var s setup
				if hasDrained {
					s.state = c.drainAndCrash(s, log)
				}
				c.failProduce(kerr.UnsupportedForMessageFormat, rejected, nil)
				g := c.drain(s, log.Fill(t, 1, 10))
				if mode := g.sink.Uplink().Mode; mode != ModeSequence.String() {
					t.Errorf("got mode %q, want sequence", mode)
				}
				c.expectAll(log)
			})
		}
	}
}
