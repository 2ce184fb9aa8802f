package replica

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"cistern/gossip/base/await"
	"cistern/segstore"
)

// Records from the previous leader arrive after this gateway has become the leader. They are rejected, and it
// remains the leader.
func TestLateRecordsDoNotEndLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		leader := site.leader(testPartition)
		l := leader.m.local(testPartition)
		late := []segstore.Entry{{Log: l.log, Verbatim: true, Err: fmt.Errorf("late: %w", ErrFencedLeaderEpoch)}}
		if err := l.fetchWritten(pendingFetch{l: l}, late); err == nil {
			t.Fatal("got no error, want the rejection")
		}
		if _, role := leader.m.RoleOf(testPartition); role != RoleLeader {
			t.Fatalf("role after late records: %v, want leader", role)
		}
		site.produce((&fakeProducer{id: 1}).batch(t, 1), testPartition)
	})
}

// A follower whose journal rejects the leader's records backs off and reports the reason.
func TestFollowerReportsRejectedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 2)
		producer, follower := &fakeProducer{id: 1}, site.follower()
		site.fill(producer, 1)
		reason := func() string { return follower.m.Views()[0].FetchError }
		follower.disk.badWrites.Store(true)
		site.fill(producer, 1)
		await.True(t, func() bool { return strings.Contains(reason(), syscall.EIO.Error()) }, "the follower to report its disk's error")
		if fetches := site.listed.Load(); fetches > 100 {
			t.Errorf("%d fetches so far, want the follower to back off", fetches)
		}
	})
}
