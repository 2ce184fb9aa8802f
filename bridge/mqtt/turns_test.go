package mqtt

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// ownTurns is the number of turns that a test's clients get on a smallHost, since they share an address.
const ownTurns = minTurns / 4 * 3

// smallHost limits the server to minTurns.
func smallHost(c *setup) { c.ConnectionMemory, c.Limits.Connections = minTurns*turnMemory, 1000 }

// stalledDisk is an Appender that blocks at one message of each client's backlog until resume is called.
type stalledDisk struct {
	stallAt          uint64
	resumed          chan struct{}
	resume           func()
	started, stalled atomic.Int32 // numbers of clients
}

func (d *stalledDisk) AppendFrom(_ context.Context, _ ingest.Sender, _ metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	if seq == 0 {
		d.started.Add(1)
	}
	if seq == d.stallAt && string(r.Key) == "backlog" {
		d.stalled.Add(1)
		<-d.resumed
	}
	if c.Complete(seq, 0, nil) {
		c.Flush()
	}
	return nil
}

// rush is a server to which more clients have sent a backlog than it has turns.
type rush struct {
	*gateway
	disk    *stalledDisk
	devices []*client
	join    func(id string) *client
}

const (
	rushClients, rushMessages = 130, 40
	rushShortTurns            = minTurns/bulkDivisor + 1                       // until the server is crowded
	rushTurns                 = rushShortTurns + (minTurns-rushShortTurns)*3/4 // once the bulk turns have stalled
)

// forRushes runs test during a rush over TCP and over TLS. Afterward, every message must be acknowledged in order.
func forRushes(t *testing.T, stallAt uint64, test func(*testing.T, *rush)) {
	for _, encrypted := range []bool{false, true} {
		t.Run(fmt.Sprint("TLS=", encrypted), func(t *testing.T) {
			t.Parallel()
			r := startRush(t, encrypted, stallAt)
			test(t, r)
			r.disk.resume()
			for _, c := range r.devices {
				for id := range uint16(rushMessages) {
					c.expectAckOf(packet.TypePuback, id+1)
				}
				c.nc.Close()
			}
			await.True(t, func() bool { return r.active.Load() == 0 }, "the end of all turns")
		})
	}
}

func startRush(t *testing.T, encrypted bool, stallAt uint64) *rush {
	ca, disk := certstest.New(t, "authority"), &stalledDisk{stallAt: stallAt, resumed: make(chan struct{})}
	disk.resume = sync.OnceFunc(func() { close(disk.resumed) })
	r := &rush{disk: disk, gateway: start(t, smallHost, func(c *setup) {
		c.Appender = disk
		if encrypted {
			c.Listeners[0].CertFile, c.Listeners[0].KeyFile = ca.Issue("gateway")
		}
	})}
	t.Cleanup(disk.resume)
	r.join = func(id string) *client {
		c := r.dial(packet.V311)
		if encrypted {
			c.secure(&tls.Config{RootCAs: ca.Pool})
		}
		c.expectConnack(packet.Success, id)
		return c
	}
	for i := range rushClients {
		r.devices = append(r.devices, r.join(fmt.Sprint("sensor-", i)))
	}
	await.True(t, func() bool { return r.idleCount() == rushClients && r.active.Load() == 0 }, "idle connections")
	r.idle.mu.Lock() // so that all input arrives at once
	defer r.idle.mu.Unlock()
	for _, c := range r.devices {
		for id := range uint16(rushMessages) {
			c.publish("backlog", 1, id+1, withPayload(make([]byte, 1100)))
		}
	}
	return r
}

// Only a limited number of clients have a goroutine and a buffer while they wait for the disk. They do not
// delay a new client, its ping or its alarm.
func TestRushIsThrottled(t *testing.T) {
	t.Parallel()
	forRushes(t, 0, func(t *testing.T, r *rush) {
		await.True(t, func() bool { return r.idleCount() == 0 && r.disk.stalled.Load() >= rushTurns }, "waiting clients")
		c := r.join("smoke-detector")
		c.ping()
		c.publishAcked("alarm", 1)
		if n := r.disk.stalled.Load(); n != rushTurns {
			t.Errorf("%d clients are being served, want %d", n, rushTurns)
		}
	})
}

// Every client gets a turn before the others have sent their whole backlog.
func TestRushStarvesNobody(t *testing.T) {
	forRushes(t, rushMessages-1, func(t *testing.T, r *rush) {
		await.True(t, func() bool { return r.disk.started.Load() == rushClients }, "a message from each client")
	})
}

// A client that reconnects does not have to wait for the turn of its previous connection.
func TestTakeoverOfQueuedConnection(t *testing.T) {
	t.Parallel()
	r := startRush(t, false, 0)
	await.True(t, func() bool { return r.active.Load() == rushClients && r.disk.stalled.Load() == rushTurns }, "waiting clients")
	all := r.connectedClients()
	queued := all[slices.IndexFunc(all, func(c *conn) bool { return c.queued.Load() })]
	r.join(queued.client).ping()
}

// Clients that stall in a CONNECT or a PUBLISH give up their turns, and can continue later.
func TestStalledClientsGiveUpTurns(t *testing.T) {
	t.Parallel()
	g := autoCommit(start(t, smallHost))
	p := packet.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte(pingreq)}
	head := bytes.TrimSuffix(p.AppendTo(nil, packet.V311), p.Payload)
	var stalled []*client
	for i := range ownTurns {
		c := g.connect(packet.V311, fmt.Sprint("sensor-", i))
		stalled = append(stalled, c)
	}
	for _, c := range stalled {
		c.write(head)
		g.dial(packet.V311).write([]byte{byte(packet.TypeConnect) << 4})
	}
	g.connect(packet.V311, "other").publishAcked("a", 1)
	for _, c := range stalled {
		c.write(p.Payload) // looks like a ping
		c.expectAckOf(packet.TypePuback, 1)
	}
}

// A principal with a long queue leaves turns for the others, and the total is limited too.
func TestTurnQueue(t *testing.T) {
	q := (&turnPool{size: 4}).newQueue(1)
	started := ""
	for _, user := range "aaaaabcd" {
		q.add(quota.Principal{User: string(user)}, func() { started += string(user) })
	}
	if started != "aaab" {
		t.Fatalf("started %s, want aaab", started)
	}
	for i := 0; i < len(started); i++ { // started grows
		q.done(quota.Principal{User: started[i : i+1]})
	}
	if started != "aaabcdaa" || len(q.principals) > 0 {
		t.Errorf("started %s with %d principals left, want aaabcdaa and none", started, len(q.principals))
	}
}

// stalledLogins is an Authenticator that blocks for as long as its disk does.
type stalledLogins struct {
	auth.Authenticator
	disk *stalledDisk
}

func (l stalledLogins) Authenticate(context.Context, netip.Addr, string, []byte) error {
	l.disk.stalled.Add(1)
	<-l.disk.resumed
	return nil
}

// On a host with 128 MiB, 1,000 blocked clients do not stop another one, even if it has the same address.
func TestBlockedClientsLeaveTurns(t *testing.T) {
	t.Parallel()
	const blocked = 1000
	large := withPayload(make([]byte, 2*shortTurnBytes))
	for name, block := range map[string]func(g *gateway, id string){
		"lane":    func(g *gateway, id string) { g.connect(packet.V311, id).publish("backlog", 1, 1) },
		"backlog": func(g *gateway, id string) { g.connect(packet.V311, id).publish("backlog", 1, 1, large) },
		"password": func(g *gateway, id string) {
			p := packet.Connect{Version: packet.V311, CleanStart: true, HasUserName: true, UserName: []byte(id)}
			g.dial(packet.V311).write(p.AppendTo(nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			disk := &stalledDisk{resumed: make(chan struct{})}
			defer close(disk.resumed)
			g := start(t, func(c *setup) {
				c.Appender, c.Limits.MemoryBytes, c.ConnectionMemory = disk, 16<<20, 64<<20
				c.Accounts = &directory{lateAuth: stalledLogins{disk: disk}}
			})
			for i := range blocked {
				block(g, fmt.Sprint("sensor-", i))
			}
			c := g.connect(packet.V311, "smoke-detector")
			await.True(t, func() bool { return disk.stalled.Load() == blocked }, "blocked clients")
			c.publishAcked("alarm", 1)
			c.publishAcked("alarm", 2, large)
		})
	}
}

func TestConnectionsFitMemory(t *testing.T) {
	g := start(t, func(c *setup) { c.ConnectionMemory = plainConnectionBytes })
	g.connect(packet.V311, "a")
	g.dial(packet.V5).expectConnack(packet.QuotaExceeded, "b")
	g.expectProblem(problem.Problem{Kind: problem.QuotaExceeded, Count: 1, Address: "127.0.0.1",
		Reason: "it has the most connections (the default max_connections = 1 for this host's memory)"})

	configured := start(t, func(c *setup) { c.ConnectionMemory, c.Limits.Connections = plainConnectionBytes, 2 })
	configured.connect(packet.V311, "a")
	configured.connect(packet.V311, "b")
}
