package mqtt

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/await"
)

// A gateway hangs for longer than the keep alive, and the client connects to another one. The first gateway
// rejects the QoS 2 messages that it reads afterward.
func TestOverdueMessages(t *testing.T) {
	now := time.Now()
	for _, tc := range []struct {
		name     string
		sessions session.Store
		expiry   uint32
		late     time.Duration
		accepted bool
		wasAway  bool
	}{
		{"in time", &failingSessions{}, 3600, time.Minute - 1, true, false},
		{"late", &failingSessions{}, 3600, time.Minute, false, false},
		{"after the gateway was disconnected", &failingSessions{}, 3600, settleDelay, false, true},
		{"late, but still connected here", &session.Memory{}, 3600, time.Minute, true, false},
		{"late, without a session", &failingSessions{}, 0, time.Minute, true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			g := start(t, func(c *setup) {
				c.Sessions = tc.sessions
				c.Site = fakeSite{wasDisconnected: tc.wasAway}
			})
			clientEnd, serverEnd := net.Pipe()
			defer clientEnd.Close()
			defer serverEnd.Close()
			c := newConn(g.Server, serverEnd, anonymousListener)
			c.client, c.expiry, c.keepAlive, c.clock.lastRead = "valve", tc.expiry, time.Minute, now
			c.markIfOverdue(now.Add(tc.late))
			if err := c.checkNotMoved(); (err == nil) != tc.accepted {
				t.Errorf("got %v, want accepted: %v", err, tc.accepted)
			}
		})
	}
}

// When a ping is read late, the QoS 2 messages behind it count as late too.
func TestOverduePing(t *testing.T) {
	g := start(t)
	client := g.connect(packet.V311, "valve", withKeepAlive(60))
	g.mu.Lock()
	c := g.clients["valve"]
	g.mu.Unlock()
	whileIdle := func(f func()) {
		t.Helper()
		await.True(t, func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return !c.output.writing && g.idleCount() == 1
		}, "an idle connection")
		g.idle.mu.Lock()
		defer g.idle.mu.Unlock()
		f()
	}
	whileIdle(func() { c.clock.lastRead = time.Now().Add(-c.keepAlive) })
	client.ping()
	whileIdle(func() {
		if c.clock.overdueReads == 0 {
			t.Error("the connection is not overdue after a late ping")
		}
	})
}

// What is left in the socket stays overdue however long the gateway takes to get to it. What the client sends after a pause does not.
func TestOverdueLastsUntilClientPauses(t *testing.T) {
	for _, hasMore := range []bool{true, false} {
		g := start(t)
		c := &conn{s: g.Server}
		c.clock = readClock{lastRead: time.Now(), overdueReads: overdueReads, wasFull: hasMore}
		c.markIfOverdue(c.clock.lastRead.Add(time.Second))
		if isOverdue := c.clock.overdueReads > 0; isOverdue != hasMore {
			t.Errorf("more in the socket=%t: got overdue=%t", hasMore, isOverdue)
		}
	}
}

// An overdue QoS 0 message reaches subscribers early only if they can't have a newer value from the site.
func TestOverdueMessageAfterShortCut(t *testing.T) {
	for name, tc := range map[string]struct {
		site            fakeSite
		retain, isEarly bool
	}{
		"the cut has ended":             {fakeSite{}, true, false},
		"the cut goes on":               {fakeSite{isCutOff: true}, true, true},
		"only replication has resumed":  {fakeSite{isCutOff: true, hasGrown: true}, true, false},
		"the same, for a plain message": {fakeSite{isCutOff: true, hasGrown: true}, false, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			tc.site.wasDisconnected = true
			g := start(t, inMemory, func(c *setup) { c.Site = tc.site })
			dashboard, machine := g.connect(packet.V311, "dashboard"), g.connect(packet.V311, "machine")
			dashboard.subscribe("state", 0)
			time.Sleep(3 * time.Second)
			machine.publish("state", 0, 0, func(p *packet.Publish) { p.Retain = tc.retain })
			if got := dashboard.messages(); (len(got) > 0) != tc.isEarly {
				t.Errorf("%s: got %q before the commit, want a message: %t", name, got, tc.isEarly)
			}
		})
	}
}
