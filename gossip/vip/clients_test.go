package vip

import (
	"cmp"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vmihailenco/msgpack/v5"
)

// connectionNumber returns the i'th of a series of distinct connections from the given network.
func connectionNumber(network string, i int) Connection {
	b := netip.MustParseAddr(network).AsSlice()
	b[len(b)-1] = byte(i)
	ip, _ := netip.AddrFromSlice(b)
	return Connection{netip.AddrPortFrom(ip, uint16(30000+i/256)), uint16(1883 + 7000*(i%2))}
}

func checkConnections(t *testing.T, got, want []Connection) {
	t.Helper()
	for _, all := range [][]Connection{got, want} {
		slices.SortFunc(all, func(a, b Connection) int { return cmp.Or(a.Client.Compare(b.Client), cmp.Compare(a.Port, b.Port)) })
	}
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Fatalf("connection %d is %v, want %v", i, got[i], want[i])
		}
	}
	if len(got) != len(want) {
		t.Fatalf("got %d connections, want %d", len(got), len(want))
	}
}

// Clients come and go while packets are dropped, duplicated and reordered and the other gateways restart.
func TestNextOwnerResetsOpenConnections(t *testing.T) {
	for seed := range uint64(2) {
		c := newCluster(t, seed, 3, 3)
		owner := c.awaitOwner(nil, firstOwnerTimeout)
		c.loss, c.delay = 0.05, func() time.Duration { return c.upTo(20 * time.Millisecond) }
		var open []Connection
		for i := range 3000 {
			open = append(open, connectionNumber("10.0.0.0", i))
			owner.lease.clients.set(open[len(open)-1], true)
			if i%3 == 0 {
				at := c.random.IntN(len(open))
				owner.lease.clients.set(open[at], false)
				open = slices.Delete(open, at, at+1)
			}
			if i%1000 == 999 {
				c.others(owner)[i/1000%2].start()
			}
			c.run(c.upTo(4 * time.Millisecond))
		}
		// Jitter could split the vote after the crash, in some runs only: bucketSeed differs in each process.
		c.loss, c.delay = 0, func() time.Duration { return time.Millisecond }
		c.run(3 * time.Second)
		c.sent = 0
		if c.run(10 * time.Second); c.sent > 104 {
			t.Errorf("seed %d: %d messages in 10 s without a change, want only those of the lease", seed, c.sent)
		}
		owner.lease = nil
		checkConnections(t, c.awaitOwner(owner, 2*time.Second).resets, open)
	}
}

func TestReleaseSyncsLatestConnections(t *testing.T) {
	c := newCluster(t, 1, 3, 3)
	owner := c.awaitOwner(nil, firstOwnerTimeout)
	c.run(time.Second)
	last := connectionNumber("10.0.0.0", 1)
	owner.lease.clients.set(last, true)
	owner.checkErr = errKernel
	checkConnections(t, c.awaitOwner(owner, time.Second).resets, []Connection{last})
}

func TestReturningOwnerKeepsItsConnections(t *testing.T) {
	c := newCluster(t, 1, 3, 3)
	owner := c.awaitOwner(nil, firstOwnerTimeout)
	owner.lease.clients.set(connectionNumber("10.0.0.0", 1), true)
	c.run(time.Second)
	for _, n := range c.others(owner) {
		n.checkErr = errKernel
	}
	c.cutOff(owner)
	c.run(5 * time.Second)
	clear(c.cuts)
	checkConnections(t, c.awaitOwner(nil, firstOwnerTimeout).resets, nil)
}

func TestPagesFitInAPacket(t *testing.T) {
	for network, test := range map[string]struct{ open, want int }{
		"10.0.0.0": {3000, 3000},
		"fd00::":   {12_000, 12_000},
		"fd01::":   {100_000, 48 * bucketCount},
	} {
		var table clientTable
		var all []Connection
		for i := range test.open {
			all = append(all, connectionNumber(network, i))
			table.set(all[i], true)
		}
		var copied clientCopy
		for copied.version < table.currentVersion() {
			b, err := msgpack.Marshal(message{Kind: clients, From: "a-gateway-with-a-rather-long-name", Process: 1 << 63, Page: table.pageAfter(copied.version)})
			var m message
			if err == nil {
				err = msgpack.Unmarshal(b, &m)
			}
			if err != nil || len(b) > 1150 {
				t.Fatalf("%s: a page has %d bytes, error %v; want 1150 at most", network, len(b), err)
			}
			if !copied.apply(m.Page) {
				t.Fatalf("%s: no progress at version %d", network, copied.version)
			}
		}
		got := copied.connections(netip.MustParseAddr(network))
		if test.want == test.open {
			checkConnections(t, got, all)
		} else if len(got) > test.want || len(got) < test.want*9/10 {
			t.Errorf("%s: the copy has %d connections, want the limit of %d", network, len(got), test.want)
		}
	}
}
