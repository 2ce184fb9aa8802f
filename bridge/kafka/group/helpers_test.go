package group

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
)

// testSite runs a coordinator on each gateway.
type testSite struct {
	*tabletest.Site
	t            testing.TB
	mu           sync.Mutex // guards coordinators, which tests replace while consumers run
	coordinators []*Coordinator
	stops        []func()
	users        testUsers
}

var testLog = slog.New(slog.DiscardHandler)

func init() {
	if os.Getenv("GROUP_LOG") != "" {
		testLog = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
}

// run runs a test against a site with a fake clock.
func run(t *testing.T, gateways int, c table.Config, test func(t *testing.T, s *testSite)) {
	synctest.Test(t, func(t *testing.T) {
		c.Name = "offsets"
		s := &testSite{Site: tabletest.New(t, gateways, c), t: t, coordinators: make([]*Coordinator, gateways), stops: make([]func(), gateways)}
		for i := range gateways {
			s.start(i)
		}
		s.coordinator()
		test(t, s)
		for i := range gateways {
			s.stop(i)
		}
		s.Close()
	})
}

// start starts the coordinator of a running gateway.
func (s *testSite) start(i int) {
	ctx, cancel := context.WithCancel(context.Background())
	c, done := New(Config{Table: s.Gateways[i].Table, Users: &s.users, MayReadMore: onlyCameraReadsLess, Logger: testLog.With("gateway", i+1)}), make(chan error)
	go func() { done <- c.Run(ctx) }()
	s.mu.Lock()
	s.coordinators[i] = c
	s.mu.Unlock()
	s.stops[i] = func() {
		cancel()
		if err := <-done; err != nil {
			s.t.Error(err)
		}
	}
}

func (s *testSite) stop(i int) {
	if s.stops[i] != nil {
		s.stops[i]()
		s.stops[i] = nil
	}
}

// coordinator waits until a gateway other than except is coordinating, and returns its coordinator.
func (s *testSite) coordinator(except ...*Coordinator) *Coordinator {
	s.t.Helper()
	for range 1000 {
		for i, c := range s.coordinators {
			if s.stops[i] == nil || slices.Contains(except, c) {
				continue
			}
			if r := call(c, kmsg.NewPtrListGroupsRequest()).(*kmsg.ListGroupsResponse); r.ErrorCode == 0 {
				return c
			}
		}
		s.Decide()
		time.Sleep(100 * time.Millisecond)
	}
	s.t.Fatalf("no gateway coordinates; the table's partition: %+v", s.Image().Partition(s.Partition()))
	return nil
}

// start sends a request and returns a channel for the response.
func start(c *Coordinator, req kmsg.Request) <-chan kmsg.Response {
	return startAs(c, Client{ID: "test", Host: "/127.0.0.1"}, req)
}

func startAs(c *Coordinator, from Client, req kmsg.Request) <-chan kmsg.Response {
	response := make(chan kmsg.Response, 1)
	c.Serve(context.Background(), from, req, func(r kmsg.Response) { response <- r })
	return response
}

// call sends a request and waits for the response.
func call(c *Coordinator, req kmsg.Request) kmsg.Response { return wait(start(c, req), req) }

func wait(response <-chan kmsg.Response, req kmsg.Request) kmsg.Response {
	select {
	case r := <-response:
		return r
	case <-time.After(24 * time.Hour):
		panic(fmt.Sprintf("no response to %T within a day", req))
	}
}

// consumer is a group member in a test.
type consumer struct {
	t          testing.TB
	c          *Coordinator
	from       Client
	group      string
	instance   *string
	protocols  []string
	metadata   string
	session    time.Duration
	id         string
	generation int32
	leads      bool
	members    []string // member IDs, if it is the leader
	assignment string
}

func newConsumer(t testing.TB, c *Coordinator, group string) *consumer {
	return &consumer{t: t, c: c, from: Client{ID: "test", Host: "/127.0.0.1"}, group: group, protocols: []string{"range"}, session: 10 * time.Second}
}

func (c *consumer) call(req kmsg.Request) kmsg.Response { return wait(startAs(c.c, c.from, req), req) }

func (c *consumer) joinRequest() *kmsg.JoinGroupRequest {
	r := kmsg.NewPtrJoinGroupRequest()
	r.Version, r.Group, r.MemberID, r.InstanceID, r.ProtocolType = 7, c.group, c.id, c.instance, "consumer"
	r.SessionTimeoutMillis, r.RebalanceTimeoutMillis = int32(c.session.Milliseconds()), 60_000
	for _, name := range c.protocols {
		r.Protocols = append(r.Protocols, kmsg.JoinGroupRequestProtocol{Name: name, Metadata: []byte(c.metadata)})
	}
	return r
}

// join joins the group and returns the error code.
func (c *consumer) join() int16 {
	r := c.call(c.joinRequest()).(*kmsg.JoinGroupResponse)
	if r.ErrorCode == kerr.MemberIDRequired.Code {
		c.id = r.MemberID
		r = c.call(c.joinRequest()).(*kmsg.JoinGroupResponse)
	}
	if r.ErrorCode != 0 {
		return r.ErrorCode
	}
	c.id, c.generation, c.leads, c.members = r.MemberID, r.Generation, r.LeaderID == r.MemberID, nil
	for _, x := range r.Members {
		c.members = append(c.members, x.MemberID)
	}
	return 0
}

// sync fetches the assignment. The leader assigns "<generation>:<index>" to each member.
func (c *consumer) sync() int16 {
	r := kmsg.NewPtrSyncGroupRequest()
	r.Version, r.Group, r.MemberID, r.InstanceID, r.Generation = 5, c.group, c.id, c.instance, c.generation
	for i, id := range c.members {
		r.GroupAssignment = append(r.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: id, MemberAssignment: fmt.Appendf(nil, "%d:%d", c.generation, i)})
	}
	resp := c.call(r).(*kmsg.SyncGroupResponse)
	if resp.ErrorCode == 0 {
		c.assignment = string(resp.MemberAssignment)
	}
	return resp.ErrorCode
}

func (c *consumer) heartbeat() int16 {
	r := kmsg.NewPtrHeartbeatRequest()
	r.Version, r.Group, r.MemberID, r.InstanceID, r.Generation = 4, c.group, c.id, c.instance, c.generation
	return c.call(r).(*kmsg.HeartbeatResponse).ErrorCode
}

func (c *consumer) leave() int16 {
	r := kmsg.NewPtrLeaveGroupRequest()
	r.Version, r.Group, r.Members = 4, c.group, []kmsg.LeaveGroupRequestMember{{MemberID: c.id, InstanceID: c.instance}}
	resp := c.call(r).(*kmsg.LeaveGroupResponse)
	if resp.ErrorCode != 0 {
		return resp.ErrorCode
	}
	return resp.Members[0].ErrorCode
}

func (c *consumer) commit(topic string, partition int32, offset int64) int16 {
	return commit(c.c, c.group, c.id, c.generation, topic, partition, offset)
}

func commit(c *Coordinator, group, id string, generation int32, topic string, partition int32, offset int64) int16 {
	r := kmsg.NewPtrOffsetCommitRequest()
	r.Version, r.Group, r.MemberID, r.Generation = 8, group, id, generation
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Partition, p.Offset = partition, offset
	r.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{p}}}
	return call(c, r).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
}

// committed returns a group's committed offset, or -1 if there is none.
func committed(t testing.TB, c *Coordinator, group, topic string, partition int32) int64 {
	t.Helper()
	offset, code := fetchOffset(c, group, topic, partition)
	want(t, code, nil, "OffsetFetch")
	return offset
}

func fetchOffset(c *Coordinator, group, topic string, partition int32) (offset int64, code int16) {
	r := kmsg.NewPtrOffsetFetchRequest()
	r.Version, r.Group, r.Topics = 7, group, []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{partition}}}
	resp := call(c, r).(*kmsg.OffsetFetchResponse)
	return resp.Topics[0].Partitions[0].Offset, resp.ErrorCode
}

// joinAll makes the consumers join and sync concurrently.
func joinAll(t testing.TB, all ...*consumer) {
	t.Helper()
	codes := make(chan int16, len(all))
	for _, m := range all {
		go func() {
			code := m.join()
			if code == 0 {
				code = m.sync()
			}
			codes <- code
		}()
	}
	for range all {
		want(t, <-codes, nil, "join and sync")
	}
}

// want checks an error code. A nil error is code 0.
func want(t testing.TB, got int16, err *kerr.Error, event string, args ...any) {
	t.Helper()
	var code int16
	if err != nil {
		code = err.Code
	}
	if got != code {
		t.Errorf("%s: got %v, want %v", fmt.Sprintf(event, args...), kerr.ErrorForCode(got), kerr.ErrorForCode(code))
	}
}
