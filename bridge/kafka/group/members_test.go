package group

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/retry"
	"cistern/segstore"
	"cistern/segstore/table"
)

func static(m *consumer, instance string) *consumer {
	m.instance = &instance
	return m
}

// topics returns consumer metadata, which consists of a version, the topics and user data.
func topics(data string, names ...string) string {
	m := kmsg.NewConsumerMemberMetadata()
	m.Topics, m.UserData = names, []byte(data)
	return string(m.AppendTo(nil))
}

// A restarted static member gets its old assignment back without a rebalance, and the old client is fenced.
// If the member subscribes to different topics, the group rebalances.
func TestStaticMembers(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		a, b := static(newConsumer(t, c, "g"), "a"), static(newConsumer(t, c, "g"), "b")
		a.metadata, b.metadata = topics("1", "s"), topics("1", "s")
		joinAll(t, a, b)
		for _, old := range []*consumer{a, b} { // one of them is the leader
			again := static(newConsumer(t, c, "g"), *old.instance)
			again.metadata = topics("2", "s")
			want(t, again.join(), nil, "join of %s", *old.instance)
			want(t, again.sync(), nil, "sync of %s", *old.instance)
			type summary struct {
				Generation int32
				Assignment string
				Leads      bool
			}
			gotSummary := summary{again.generation, again.assignment, again.leads}
			wantSummary := summary{Generation: 1, Assignment: old.assignment, Leads: false}
			if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
				t.Errorf("member (-want +got):\n%s", diff)
			}
			if again.id == old.id {
				t.Errorf("again.id = %v, want a different one", again.id)
			}
			want(t, old.heartbeat(), kerr.FencedInstanceID, "heartbeat of the old client")
			want(t, old.join(), kerr.FencedInstanceID, "join of the old client")
			want(t, again.heartbeat(), nil, "heartbeat of the new client")
			*old = *again
		}
		again := static(newConsumer(t, c, "g"), "a")
		again.metadata = topics("2", "other")
		go joinAll(t, again)
		time.Sleep(time.Second)
		want(t, b.heartbeat(), kerr.RebalanceInProgress, "heartbeat after another member has changed its topics")
		joinAll(t, b)
		if b.generation != 2 {
			t.Errorf("got generation %d, want 2", b.generation)
		}
		r := kmsg.NewPtrLeaveGroupRequest() // sent by an administrator
		r.Version, r.Group, r.Members = 4, "g", []kmsg.LeaveGroupRequestMember{{InstanceID: again.instance}, {InstanceID: b.instance}, {InstanceID: new(string)}}
		left := call(c, r).(*kmsg.LeaveGroupResponse)
		want(t, left.Members[0].ErrorCode, nil, "removing a")
		want(t, left.Members[1].ErrorCode, nil, "removing b")
		want(t, left.Members[2].ErrorCode, kerr.UnknownMemberID, "removing an unknown member")
	})
}

// The group uses the protocol that all members support and most prefer.
func TestProtocols(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		a, b, d := newConsumer(t, c, "g"), newConsumer(t, c, "g"), newConsumer(t, c, "g")
		a.protocols, b.protocols, d.protocols = []string{"x", "sticky", "range"}, []string{"range", "sticky"}, []string{"sticky", "range"}
		joinAll(t, a, b, d)
		describe := kmsg.NewPtrDescribeGroupsRequest()
		describe.Version, describe.Groups = 5, []string{"g", "none"}
		r := call(c, describe).(*kmsg.DescribeGroupsResponse)
		g := r.Groups[0]
		if len(g.Members) != 3 {
			t.Fatalf("g.Members = %+v, want length 3", g.Members)
		}
		type summary struct{ State, Protocol, ClientHost string }
		gotSummary := summary{g.State, g.Protocol, g.Members[0].ClientHost}
		wantSummary := summary{State: "Stable", Protocol: "sticky", ClientHost: "/127.0.0.1"}
		if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
			t.Errorf("group (-want +got):\n%s", diff)
		}
		if len(g.Members[0].MemberAssignment) == 0 {
			t.Error("g.Members[0].MemberAssignment is empty")
		}
		if r.Groups[1].State != "Dead" {
			t.Errorf("got %+v, want state Dead", r.Groups[1])
		}
		other := newConsumer(t, c, "g")
		other.protocols = []string{"x"}
		want(t, other.join(), kerr.InconsistentGroupProtocol, "join with a protocol that not all support")
		other.protocols = nil
		want(t, other.join(), kerr.InconsistentGroupProtocol, "join without a protocol")
	})
}

// An old client learns its member ID only from the JoinGroup response. If it disconnects before that, the
// member is removed and the rebalance does not wait for it.
func TestOldClients(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		join := func(ctx context.Context) <-chan *kmsg.JoinGroupResponse {
			r := newConsumer(t, c, "g").joinRequest()
			r.Version = 2
			response := make(chan *kmsg.JoinGroupResponse, 1)
			c.Serve(ctx, Client{}, r, func(r kmsg.Response) { response <- r.(*kmsg.JoinGroupResponse) })
			return response
		}
		ctx, cancel := context.WithCancel(context.Background())
		lost, first := join(ctx), join(context.Background())
		cancel()
		begin := time.Now()
		r := <-first
		type summary struct {
			ErrorCode int16
			LeaderID  string
			Members   int
		}
		gotSummary := summary{r.ErrorCode, r.LeaderID, len(r.Members)}
		wantSummary := summary{ErrorCode: 0, LeaderID: r.MemberID, Members: 1}
		if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
			t.Errorf("join response (-want +got):\n%s", diff)
		}
		if r.MemberID == "" {
			t.Error("r.MemberID is empty")
		}
		if time.Since(begin) > InitialDelay {
			t.Errorf("time.Since(begin) = %v, want at most %v", time.Since(begin), InitialDelay)
		}
		want(t, (<-lost).ErrorCode, kerr.UnknownMemberID, "join on a lost connection")
	})
}

// Members that stop during a rebalance don't block the group.
func TestMembersStopDuringRebalance(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		a, b := newConsumer(t, c, "g"), newConsumer(t, c, "g")
		joined := make(chan int16)
		for _, m := range []*consumer{a, b} {
			m.session = 5 * time.Minute
			go func() { joined <- m.join() }()
		}
		want(t, <-joined, nil, "join")
		want(t, <-joined, nil, "join")
		if a.leads {
			a, b = b, a
		}
		// b is the leader and never sends SyncGroup.
		begin := time.Now()
		want(t, a.sync(), kerr.RebalanceInProgress, "sync without a leader")
		if d := time.Since(begin); d != time.Minute {
			t.Errorf("got a response after %s, want the rebalance timeout of a minute", d)
		}
		joinAll(t, a)
		if !a.leads || len(a.members) != 1 {
			t.Errorf("got %+v, want a leader without other members", a)
		}
		want(t, b.heartbeat(), kerr.UnknownMemberID, "heartbeat of the old leader")
		// a sends heartbeats but does not join.
		begin = time.Now()
		b.id = ""
		go func() { joined <- b.join() }()
		want(t, <-joined, nil, "join")
		if d := time.Since(begin); d != time.Minute {
			t.Errorf("joined after %s, want the rebalance timeout of a minute", d)
		}
	})
}

func TestLimits(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := s.coordinator()
		for name, x := range map[string]struct {
			change func(*kmsg.JoinGroupRequest)
			want   *kerr.Error
		}{
			"session too short":  {func(r *kmsg.JoinGroupRequest) { r.SessionTimeoutMillis = 5999 }, kerr.InvalidSessionTimeout},
			"session too long":   {func(r *kmsg.JoinGroupRequest) { r.SessionTimeoutMillis = 1_800_001 }, kerr.InvalidSessionTimeout},
			"no group":           {func(r *kmsg.JoinGroupRequest) { r.Group = "" }, kerr.InvalidGroupID},
			"long group":         {func(r *kmsg.JoinGroupRequest) { r.Group = strings.Repeat("g", MaxNameBytes+1) }, kerr.InvalidGroupID},
			"unknown member":     {func(r *kmsg.JoinGroupRequest) { r.MemberID = "m" }, kerr.UnknownMemberID},
			"metadata too large": {func(r *kmsg.JoinGroupRequest) { r.Protocols[0].Metadata = make([]byte, MaxMetadataBytes) }, kerr.InvalidRequest},
		} {
			r := newConsumer(t, c, "g").joinRequest()
			x.change(r)
			want(t, call(c, r).(*kmsg.JoinGroupResponse).ErrorCode, x.want, "%s", name)
		}
		if len(c.groups) != 0 {
			t.Errorf("rejected requests left %d groups", len(c.groups))
		}
		for i := range MaxGroups + MaxMembers { // issue IDs to new members that never come back
			r := newConsumer(t, c, strings.Repeat("g", 1+i%200)).joinRequest()
			if i >= MaxMembers {
				r.Group = time.Duration(i).String()
			}
			call(c, r)
		}
		want(t, newConsumer(t, c, "new").join(), kerr.CoordinatorNotAvailable, "join above MaxGroups")
		time.Sleep(pendingTimeout + time.Second)
		joinAll(t, newConsumer(t, c, "new"))
		if len(c.groups) != 1 {
			t.Errorf("got %d groups, want 1 after the ids have expired", len(c.groups))
		}
		for range MaxMembers - 1 {
			call(c, newConsumer(t, c, "new").joinRequest())
		}
		want(t, newConsumer(t, c, "new").join(), kerr.GroupMaxSizeReached, "join above MaxMembers")
	})
}

// fullTable is a table on a full disk.
type fullTable struct{ Table }

func (fullTable) Write(context.Context, int32, time.Duration, []table.Change) error {
	return segstore.ErrFull
}

// While the disk is full, consumers can read records but can't commit.
func TestFullDisk(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := New(Config{Table: fullTable{s.Gateways[0].Table}, Logger: testLog})
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- c.Run(ctx) }()
		synctest.Wait()
		a, b := newConsumer(t, c, "g"), newConsumer(t, c, "g")
		joinAll(t, a, b)
		want(t, a.heartbeat(), nil, "heartbeat")
		want(t, a.commit("s", 0, 5), kerr.CoordinatorNotAvailable, "commit")
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// busyTable is a table on a slow disk that is always flushing, so that each call of AwaitEnd has to wait anew.
type busyTable struct{ Table }

func (busyTable) AwaitEnd(ctx context.Context) error { return retry.Sleep(ctx, 8*time.Second) }

func TestCoordinatorStartsOnBusyDisk(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		c := New(Config{Table: busyTable{s.Gateways[0].Table}, Logger: testLog})
		go c.Run(t.Context())
		time.Sleep(9 * time.Second)
		r := call(c, kmsg.NewPtrListGroupsRequest()).(*kmsg.ListGroupsResponse)
		want(t, r.ErrorCode, nil, "list groups")
	})
}
