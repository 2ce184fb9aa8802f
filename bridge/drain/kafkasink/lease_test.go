package kafkasink

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
)

// oldAge is the age of the records in these tests. The topic still retains them, but the upstream has
// forgotten their producer.
const oldAge = 2 * 24 * time.Hour

// fillOld appends batches with old records.
func fillOld(t testing.TB, log *sinktest.Log, batches int) *sinktest.Log {
	for range batches {
		appendAt(t, log, 10, time.Now().Add(-oldAge))
	}
	return log
}

// If two gateways have the same backlog, one of them sends it. The other waits, and then finds that all
// records are upstream.
func TestOldRecordsAreSentOnce(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 0)
		first := c.gateway(setup{}, log)
		first.Stop()
		fillOld(t, log, 200)
		produced := c.count(kmsg.Produce)
		began := time.Now()
		sending := c.gateway(setup{state: first.State.Survive(true)}, log)
		sending.AwaitDrained(nil, log)
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("the drain with one gateway took %s, want at most 10 s", took)
		}
		bySender := produced.Hits()
		waiting := c.gateway(setup{state: first.State.Survive(true)}, log)
		waiting.Until("the gateway waits, or all records are drained", func(s drain.Status) bool {
			return s.Partitions[0].State == status.DrainWaiting || s.Partitions[0].Lag == 0
		})
		waiting.AwaitDrained(nil, log)
		if n := produced.Hits(); n != bySender {
			t.Errorf("the second gateway sent %d Produce requests, want 0", n-bySender)
		}
		sending.Stop()
		waiting.Stop()
		c.expectAll(log)
	})
}

// If the upstream does not store group offsets for the gateway, old records are sent without a lease, and the
// status gives the reason.
func TestOldRecordsWithoutLease(t *testing.T) {
	expectDrained := func(t *testing.T, c *testUpstream, log *sinktest.Log, reason string) {
		t.Helper()
		expectFallback(t, c.drain(setup{}, fillOld(t, log, 20)).sink, drain.NoLeases, reason)
		c.expectAll(log)
	}
	for _, rejection := range []*kerr.Error{kerr.GroupAuthorizationFailed, kerr.CoordinatorNotAvailable, kerr.InvalidGroupID, kerr.UnknownServerError} {
		run(t, rejection.Message, func(t *testing.T) {
			c, log := fakeTopic(t, 0)
			c.control(kmsg.FindCoordinator, func(req kmsg.Request) kmsg.Response {
				resp := req.ResponseKind().(*kmsg.FindCoordinatorResponse)
				resp.ErrorCode = rejection.Code
				return resp
			})
			expectDrained(t, c, log, rejection.Message)
		})
	}
	run(t, "no groups", func(t *testing.T) {
		c, log := fakeTopic(t, 0, offering(map[kmsg.Key]int16{kmsg.FindCoordinator: -1}))
		expectDrained(t, c, log, "FindCoordinator")
	})
	run(t, "metadata is dropped", func(t *testing.T) {
		c, log := fakeTopic(t, 0)
		c.control(kmsg.OffsetCommit, func(req kmsg.Request) kmsg.Response {
			req.(*kmsg.OffsetCommitRequest).Topics[0].Partitions[0].Metadata = nil
			return nil
		})
		expectDrained(t, c, log, "does not keep the metadata")
	})
}

// With LogAppendTime, all records are new to the upstream, so no lease is needed.
func TestNoLeaseWithLogAppendTime(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 0)
		c.alter("t", "message.timestamp.type", "LogAppendTime")
		commits := c.count(kmsg.OffsetCommit)
		c.drain(setup{}, fillOld(t, log, 20))
		if n := commits.Hits(); n != 0 {
			t.Errorf("got %d writes of a lease, want 0", n)
		}
		c.expectAll(log)
	})
}
