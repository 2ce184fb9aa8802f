package mqtt

import (
	"sync/atomic"
	"testing"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
)

// Each message of a shared subscription goes to one client. If that client disconnects without acknowledging
// it, the message goes to another client.
func TestSharedSubscription(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := autoCommit(start(t))
		pub, first, second := g.connect(v, "pub"), g.connect(v, "first"), g.connect(v, "second")
		for _, c := range []*client{first, second} {
			if r := c.subscribe("$share/workers/job/+", 1); r != packet.GrantedQoS1 {
				t.Fatalf("got %s, want QoS 1", r)
			}
		}
		for i := range 6 {
			pub.publishAcked("job/1", uint16(i+1), func(p *packet.Publish) { p.Payload = []byte{byte('a' + i)} })
		}
		got := map[byte]int{}
		for range 3 {
			got[second.expectPublish().Payload[0]]++
			got[first.expectDelivery().Payload[0]]++ // never acknowledged
		}
		if len(got) != 6 {
			t.Fatalf("got %v, want 6 different messages", got)
		}
		first.nc.Close()
		for range 3 {
			got[second.expectPublish().Payload[0]]++
		}
		twice := 0
		for _, n := range got {
			twice += n - 1
		}
		if len(got) != 6 || twice != 3 {
			t.Errorf("got %v, want 6 different messages, 3 of them twice", got)
		}
		second.ping()
	})
}

// Messages for an offline worker wait for it, even though another member, which may not read them, is
// connected.
func TestSharedMessagesWaitForAMemberThatMayReadThem(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		const filter = "$share/workers/#"
		worker, _ := g.resume(packet.V311, "worker", asUser("adam"))
		worker.subscribeAll(1, filter)
		worker.cut()
		g.connect(packet.V311, "camera", asUser("eve")).subscribeAll(1, filter)
		g.connect(packet.V311, "panel", asUser("adam")).publishAcked("adam/job", 1, withPayload([]byte("1")))
		time.Sleep(time.Minute)
		g.expectProblem(problem.Problem{Kind: problem.SubscriptionsRejected, Client: "camera", Topic: filter})
		worker, _ = g.resume(packet.V311, "worker", asUser("adam"))
		worker.expectMessages("adam/job 1")
	}, func(c *setup) { c.Access = adamUnrestricted{} })
}

type adamUnrestricted struct{ userACL }

func (adamUnrestricted) Permissions(user, _ string) auth.Permissions {
	if user == "adam" {
		return nil
	}
	return userPermissions{user}
}

func TestSharedFilters(t *testing.T) {
	g := start(t)
	c := g.connect(packet.V5, "c")
	for filter, want := range map[string]packet.Reason{
		"$share/g/a/#": packet.GrantedQoS1, "$share/g/#": packet.GrantedQoS1,
		"$share/g": packet.TopicFilterInvalid, "$share//a": packet.TopicFilterInvalid, "$share/+/a": packet.TopicFilterInvalid, "$share/g/": packet.TopicFilterInvalid,
	} {
		if got := c.subscribe(filter, 1); got != want {
			t.Errorf("%s: %s, want %s", filter, got, want)
		}
	}
}

// Each member of a group receives messages at its own QoS. One member rejects a message, and another
// disconnects during a QoS 2 delivery. Neither message goes to any other member.
func TestSharedQoS(t *testing.T) {
	g := autoCommit(start(t))
	pub, low, high := g.connect(packet.V5, "pub"), g.connect(packet.V5, "low"), g.connect(packet.V5, "high")
	low.subscribe("$share/g/a", 1)
	high.subscribe("$share/g/a", 2)
	publish := func(id uint16, payload string) {
		pub.publish("a", 2, id, withPayload([]byte(payload)))
		pub.expectAck(packet.TypePubrec)
	}
	publish(1, "first")
	publish(2, "second")
	rejected, begun := low.expectDelivery(), high.expectDelivery()
	if rejected.QoS != 1 || begun.QoS != 2 {
		t.Errorf("got QoS %d and %d, want 1 and 2", rejected.QoS, begun.QoS)
	}
	low.write(packet.AppendAck(nil, packet.V5, packet.TypePuback, rejected.PacketID, packet.UnspecifiedError))
	high.nc.Close()
	g.awaitConnections(2)
	publish(3, "third")
	if p := low.expectPublish(); string(p.Payload) != "third" {
		t.Errorf("got %s, want third", p.Payload)
	}
	low.ping()
}

// The ACL changes between choosing a member and delivering to it. The shared subscription's message is not
// lost.
func TestSharedWhileACLChanges(t *testing.T) {
	g := autoCommit(start(t, func(c *setup) { c.Access = &changingACL{} }))
	c := g.connect(packet.V5, "c")
	c.subscribe("$share/g/#", 1)
	g.connect(packet.V5, "pub").publishAcked("a", 1)
	c.expectTopic("a")
}

// changingACL is an ACL that fails the second permission check for a message and passes all others.
type changingACL struct{ checks atomic.Int32 }

func (a *changingACL) Permissions(string, string) auth.Permissions { return a }
func (a *changingACL) Problem() error                              { return nil }
func (a *changingACL) MayPublish(string) bool                      { return true }
func (a *changingACL) MaySubscribe(string) bool                    { return true }
func (a *changingACL) MayReceive(string) bool                      { return a.checks.Add(1) != 2 }

func (*changingACL) MayReceiveAll(string, ...string) bool { return true }
func (*changingACL) IsUnrestricted() bool                 { return false }
func (*changingACL) IsEmpty() bool                        { return false }
func (*changingACL) MayPublishAll(string) bool            { return true }
