package group

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth"
	"cistern/gossip/base/quota"
	"cistern/segstore/table"
)

// testUsers reports a password for every user that has no entry in accounts.
type testUsers struct{ accounts sync.Map }

func (*testUsers) Problem() error { return nil }
func (u *testUsers) Account(user string) auth.Account {
	if a, ok := u.accounts.Load(user); ok {
		return a.(auth.Account)
	}
	return auth.Account{PasswordID: 1}
}

// as returns a consumer for the given user. Its session never expires during a test.
func as(t *testing.T, c *Coordinator, user, group string) *consumer {
	m := newConsumer(t, c, group)
	m.from.Principal, m.session, m.generation = quota.Principal{User: user}, MaxSessionTimeout, -1
	return m
}

// commitRequest commits an offset for the first partitions of "s", each with size bytes of metadata.
func (c *consumer) commitRequest(offset int64, partitions int32, size int) *kmsg.OffsetCommitRequest {
	r := kmsg.NewPtrOffsetCommitRequest()
	r.Version, r.Group, r.MemberID, r.Generation, r.Topics = 8, c.group, c.id, c.generation, []kmsg.OffsetCommitRequestTopic{{Topic: "s"}}
	for p := range partitions {
		r.Topics[0].Partitions = append(r.Topics[0].Partitions,
			kmsg.OffsetCommitRequestTopicPartition{Partition: p, Offset: offset, Metadata: kmsg.StringPtr(strings.Repeat("m", size))})
	}
	return r
}

func commitCode(r kmsg.Response) int16 {
	return r.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
}

func (c *consumer) store(offset int64) int16 {
	return commitCode(c.call(c.commitRequest(offset, 1, 0)))
}

func (c *consumer) fetch() (offset int64, code int16) {
	r := c.call(&kmsg.OffsetFetchRequest{Version: 7, Group: c.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "s", Partitions: []int32{0}}}}).(*kmsg.OffsetFetchResponse)
	return r.Topics[0].Partitions[0].Offset, r.ErrorCode
}

func (c *consumer) wantOffset(want int64) {
	c.t.Helper()
	if offset, code := c.fetch(); offset != want || code != 0 {
		c.t.Errorf("%s: got offset %d and code %d, want offset %d", c.group, offset, code, want)
	}
}

func (c *consumer) deleteGroup() int16 {
	return c.call(&kmsg.DeleteGroupsRequest{Groups: []string{c.group}}).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode
}

func (c *consumer) deleteOffset() int16 {
	topics := []kmsg.OffsetDeleteRequestTopic{{Topic: "s", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}}}
	return c.call(&kmsg.OffsetDeleteRequest{Group: c.group, Topics: topics}).(*kmsg.OffsetDeleteResponse).ErrorCode
}

func (c *consumer) listed() int {
	return len(c.call(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse).Groups)
}

// wantNoAccess sends every request type for the owner's group as another user who knows the owner's member
// ID, and expects each to be rejected.
func wantNoAccess(t *testing.T, owner *consumer, when string) {
	t.Helper()
	for _, h := range []quota.Principal{{User: "eve"}, {Address: "10.0.0.1"}} {
		eve := *owner
		eve.from.Principal = h
		_, fetchCode := eve.fetch()
		codes := map[kmsg.Key]int16{
			kmsg.JoinGroup: eve.join(), kmsg.SyncGroup: eve.sync(), kmsg.Heartbeat: eve.heartbeat(), kmsg.LeaveGroup: eve.leave(),
			kmsg.OffsetCommit: eve.store(999), kmsg.OffsetFetch: fetchCode, kmsg.OffsetDelete: eve.deleteOffset(), kmsg.DeleteGroups: eve.deleteGroup(),
			kmsg.DescribeGroups: eve.call(&kmsg.DescribeGroupsRequest{Groups: []string{eve.group}}).(*kmsg.DescribeGroupsResponse).Groups[0].ErrorCode,
		}
		for _, r := range Routes() {
			if key := kmsg.Key(r.New().Key()); key != kmsg.ListGroups {
				want(t, codes[key], kerr.GroupAuthorizationFailed, "%s of %v %s", key.Name(), h, when)
			}
		}
		if eve.listed() != 0 || owner.listed() != 1 {
			t.Errorf("%s, %v lists %d groups and the owner %d, want 0 and 1", when, h, eve.listed(), owner.listed())
		}
	}
}

// A group belongs to its user whether or not it has members, and still does after the coordinator changes.
func TestOwner(t *testing.T) {
	run(t, 3, table.Config{}, func(t *testing.T, s *testSite) {
		m := as(t, s.coordinator(), "historian", "g")
		joinAll(t, m)
		wantNoAccess(t, m, "before the first commit")
		for i, old := range s.coordinators {
			if old == m.c {
				s.stop(i)
				s.Crash(s.Gateways[i], 1)
			}
		}
		m.c = s.coordinator()
		wantNoAccess(t, m, "at the next coordinator")
		want(t, m.store(7), nil, "commit")
		want(t, m.leave(), nil, "leave")
		wantNoAccess(t, m, "without members")
		m.wantOffset(7)
	})
}

// onlyCameraReadsLess implements Config.MayReadMore. Every user except "camera" may read everything.
func onlyCameraReadsLess(user, other string) bool { return other == "camera" && user != other }

// A user with access to one stream takes a name first. The application still gets a group with that name,
// which the other user can't touch, and keeps it after the name becomes free.
func TestNameTakenBeforeFirstUse(t *testing.T) {
	for name, take := range map[string]func(*consumer) int16{
		"by a commit": func(m *consumer) int16 { return m.store(1) },
		"by a member": func(m *consumer) int16 { return m.join() | m.sync() | m.store(1) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
				c, longest := s.coordinator(), strings.Repeat("g", MaxNameBytes)
				camera, m := as(t, c, "camera", longest), as(t, c, "historian", longest)
				want(t, take(camera), nil, "the first user")
				m.wantOffset(-1)
				joinAll(t, m)
				want(t, m.store(7), nil, "commit")
				want(t, as(t, c, "camera", longest+scopeSeparator+"historian").store(9), kerr.InvalidGroupID, "commit for the key")
				camera.wantOffset(1)
				for _, user := range []*consumer{camera, m} {
					if all := user.call(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse).Groups; len(all) != 1 || all[0].Group != longest {
						t.Errorf("%v lists %+v, want one group with the plain name", user.from.Principal, all)
					}
				}
				if g := m.call(&kmsg.DescribeGroupsRequest{Groups: []string{longest}}).(*kmsg.DescribeGroupsResponse).Groups[0]; g.Group != longest || len(g.Members) != 1 {
					t.Errorf("got the description %+v, want the plain name and one member", g)
				}
				camera.leave()
				want(t, camera.deleteGroup(), nil, "deletion by the first user")
				want(t, m.heartbeat(), nil, "heartbeat")
				want(t, m.leave(), nil, "leave")
				m.wantOffset(7)
				want(t, m.deleteGroup(), nil, "deletion")
				for key := range c.table.Range("") {
					t.Errorf("the table still has %q", key)
				}
			})
		})
	}
}

// Ownership ends when the last offset or the user is removed. It starts when a user uses a group that has no
// owner.
func TestOwnerChanges(t *testing.T) {
	for name, before := range map[string]func(*testSite, *consumer) int16{
		"group deleted":  func(_ *testSite, m *consumer) int16 { return m.store(1) | m.deleteGroup() },
		"offset deleted": func(_ *testSite, m *consumer) int16 { return m.store(1) | m.deleteOffset() },
		"member left":    func(_ *testSite, m *consumer) int16 { return m.join() | m.sync() | m.leave() },
		"user removed": func(s *testSite, m *consumer) int16 {
			defer s.users.accounts.Store("previous", auth.Account{})
			return m.store(1)
		},
		"no user": func(_ *testSite, m *consumer) int16 {
			m.from.Principal = quota.Principal{Address: "10.0.0.2"}
			return m.store(1)
		},
		"set by an operator": func(_ *testSite, m *consumer) int16 {
			m.from.MayChangeAll = true
			return m.store(1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
				c := s.coordinator()
				want(t, before(s, as(t, c, "previous", "g")), nil, "before")
				m := as(t, c, "historian", "g")
				want(t, m.store(7), nil, "commit")
				wantNoAccess(t, m, "afterwards")
				want(t, m.deleteGroup(), nil, "deletion")
				for key := range c.table.Range("") {
					t.Errorf("the table still has %s", key)
				}
			})
		})
	}
}

// A certificate user is not in the user list, and keeps its group until the operator removes it.
func TestOwnerWithCertificate(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		s.users.accounts.Store("certified", auth.Account{})
		m := as(t, s.coordinator(), "certified", "g")
		want(t, m.store(7), nil, "commit")
		wantNoAccess(t, m, "with a certificate")
		s.users.accounts.Store("certified", auth.Account{Removed: true})
		want(t, as(t, m.c, "next", "g").store(8), nil, "commit of another user after the removal")
	})
}

// An operator's tool can see, reset and delete every user's groups, but can't join them or take them over.
func TestOperator(t *testing.T) {
	run(t, 1, table.Config{}, func(t *testing.T, s *testSite) {
		m, operator := as(t, s.coordinator(), "historian", "g"), as(t, s.coordinator(), "operator", "g")
		want(t, m.store(7), nil, "commit")
		operator.from.MaySeeAll = true
		operator.wantOffset(7)
		want(t, operator.store(3), kerr.GroupAuthorizationFailed, "reset with read-only permission")
		operator.from.MayChangeAll = true
		want(t, operator.store(3), nil, "reset")
		want(t, operator.join(), kerr.GroupAuthorizationFailed, "join")
		wantNoAccess(t, m, "after the reset")
		m.wantOffset(3)
		want(t, operator.deleteGroup(), nil, "deletion")
	})
}

// One user exhausts a limit. 50 other users lose nothing and never wait long, whether they arrive before or
// after it.
func TestGreedyUser(t *testing.T) {
	large := strings.Repeat("m", MaxMetadataBytes-100)
	for name, take := range map[string]func(t *testing.T, c *Coordinator){
		"offsets of idle groups": func(t *testing.T, c *Coordinator) {
			for i := range 100 {
				m := as(t, c, "greedy", fmt.Sprint("g", i))
				want(t, commitCode(m.call(m.commitRequest(1, 1, 4000))), nil, "commit %d of the greedy user", i)
			}
		},
		"offsets of an active group": func(t *testing.T, c *Coordinator) {
			m := as(t, c, "greedy", "g")
			joinAll(t, m)
			for n := int32(1); commitCode(m.call(m.commitRequest(1, n, 4000))) == 0; n++ {
			}
		},
		"groups": func(t *testing.T, c *Coordinator) {
			for i := range MaxGroups {
				m := as(t, c, "greedy", fmt.Sprint("g", i))
				m.call(m.joinRequest())
			}
		},
		"metadata that grows after the join": func(t *testing.T, c *Coordinator) {
			for i := range 2 * MaxMemory / MaxMetadataBytes {
				m := as(t, c, "greedy", fmt.Sprint("g", i))
				m.join()
				m.metadata = large
				m.join()
			}
		},
		"queued commits": func(t *testing.T, c *Coordinator) {
			for i := range int64(1000) {
				m := as(t, c, "greedy", "g")
				startAs(c, m.from, m.commitRequest(i, 8, 4000))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, table.Config{MaxBytes: 128 << 10}, func(t *testing.T, s *testSite) { runWithGreedyUser(t, s.coordinator(), take) })
		})
	}
}

func runWithGreedyUser(t *testing.T, c *Coordinator, take func(*testing.T, *Coordinator)) {
	var others []*consumer
	for i := range 50 {
		if i == 25 {
			take(t, c)
		}
		m := as(t, c, fmt.Sprint("user-", i), fmt.Sprint("group-", i))
		m.metadata = strings.Repeat("m", 500)
		began := time.Now()
		joinAll(t, m)
		want(t, m.store(int64(i)), nil, "commit of %s", m.group)
		if d := time.Since(began); d > InitialDelay+5*WriteDelay {
			t.Errorf("%s waited for %s", m.group, d)
		}
		others = append(others, m)
		if i%2 == 0 {
			want(t, m.leave(), nil, "leave")
		}
	}
	for i, m := range others {
		m.wantOffset(int64(i))
		if i%2 == 1 {
			want(t, m.heartbeat(), nil, "heartbeat of %s", m.group)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	memory := 0
	for _, g := range c.groups {
		memory += g.size()
	}
	if memory > MaxMemory || len(c.groups) > MaxGroups {
		t.Errorf("%d groups have %d bytes, want at most %d with %d", len(c.groups), memory, MaxGroups, MaxMemory)
	}
}
