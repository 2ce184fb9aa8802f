package gossip

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/mdns"
	"github.com/hashicorp/memberlist"
	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

func fullMeta() Meta {
	return Meta{Address: "10.0.0.1:9094", Zone: "north", Version: "v1.2.3", SiteID: "0123456789abcdef", BootstrapExpect: 3,
		Incarnation: 1 << 60, Uplink: "up", DiskFree: 1 << 40, DiskFailed: true, DiskLow: true}
}

func TestMetaEncoding(t *testing.T) {
	for _, m := range []Meta{{}, fullMeta()} {
		b, err := encodeMeta(&m)
		if err != nil {
			t.Fatal(err)
		}
		if got := decodeMeta(b); got != m {
			t.Errorf("decoded %+v, want %+v", got, m)
		}
	}
	later, err := msgpack.Marshal(map[string]any{"a": "here:1", "new": []any{1, map[string]int{"x": 2}}, "lo": true})
	if err != nil {
		t.Fatal(err)
	}
	if got := decodeMeta(later); got != (Meta{Address: "here:1", DiskLow: true}) {
		t.Errorf("got %+v from the Meta of a later version, want the known fields", got)
	}
	// Even the largest Meta has space for Leaving.
	m := Meta{}
	for n := MaxMetaBytes; ; n-- {
		m.Zone = strings.Repeat("z", n)
		if _, err := encodeMeta(&m); err == nil {
			break
		}
	}
	m.Leaving = true
	if b, err := encodeMeta(&m); err != nil || len(b) != MaxMetaBytes {
		t.Errorf("the largest Meta has %d bytes with Leaving, %v, want %d", len(b), err, MaxMetaBytes)
	}
}

func FuzzMeta(f *testing.F) {
	for _, m := range []Meta{{}, fullMeta()} {
		b, err := encodeMeta(&m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{0x81, 0xa1, 'a', 0xdb, 0xff, 0xff, 0xff, 0xff})
	f.Add([]byte{0xdf, 0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) { decodeMeta(b) })
}

func TestWorthSending(t *testing.T) {
	a := fullMeta()
	change := func(f func(*Meta)) bool { b := a; f(&b); return worthSending(a, b) }
	if change(func(*Meta) {}) || change(func(m *Meta) { m.DiskFree -= m.DiskFree / 100 }) {
		t.Error("a small change of DiskFree was sent")
	}
	if !change(func(m *Meta) { m.DiskFree /= 2 }) {
		t.Error("half the free space was not sent")
	}
	if !change(func(m *Meta) { m.DiskFree *= 2 }) {
		t.Error("twice the free space was not sent")
	}
	if !change(func(m *Meta) { m.DiskFree--; m.Uplink = "down" }) {
		t.Error("a change of the uplink was not sent")
	}
	if !change(func(m *Meta) { m.DiskFree = 0 }) {
		t.Error("a full disk was not sent")
	}
	a.DiskFree = 0
	if !change(func(m *Meta) { m.DiskFree = 1 }) {
		t.Error("the first DiskFree was not sent")
	}
}

func stateOf(t *testing.T, r *roster, name string) State {
	t.Helper()
	m, ok := r.get(name)
	if !ok {
		t.Fatalf("%s is not in the roster", name)
	}
	return m.State
}

func TestRosterStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // so that Since differs
		r := newRoster(Member{Name: "a", State: Alive})
		changed, stop := r.watchers.Watch()
		steps := []struct {
			event     string
			do        func()
			want      State
			unchanged bool // watchers are not notified
		}{
			{"joins", func() { r.markAlive("b", "addr", Meta{}) }, Alive, false},
			{"answers", func() { r.reached("b", true) }, Alive, true},
			{"does not respond", func() { r.reached("b", false) }, Suspect, false},
			{"does not respond again", func() { r.reached("b", false) }, Suspect, true},
			{"answers", func() { r.reached("b", true) }, Alive, false},
			{"dies", func() { r.markAbsent("b") }, Dead, false},
			{"responds when dead", func() { r.reached("b", true) }, Dead, true},
			{"does not respond when dead", func() { r.reached("b", false) }, Dead, true},
			{"returns", func() { r.markAlive("b", "addr2", Meta{Leaving: true}) }, Alive, false},
			{"leaves", func() { r.markAbsent("b") }, Left, false},
		}
		for _, s := range steps {
			before, _ := r.get("b")
			time.Sleep(time.Second)
			s.do()
			if got := stateOf(t, r, "b"); got != s.want {
				t.Fatalf("%s: %v, want %v", s.event, got, s.want)
			}
			if after, _ := r.get("b"); before.Name != "" && (after.Since == before.Since) != (after.State == before.State) {
				t.Errorf("%s: Since is %v and was %v; want a change if and only if the state changes", s.event, after.Since, before.Since)
			}
			select {
			case <-changed:
				if s.unchanged {
					t.Errorf("%s: watchers were notified, want no notification without a change", s.event)
				}
			default:
				if !s.unchanged {
					t.Errorf("%s: watchers were not notified, want a notification", s.event)
				}
			}
		}
		stop()
		r.markAlive("c", "addr", Meta{})
		if len(changed) != 0 {
			t.Error("notified after the watch was stopped")
		}
		r.reached("a", false)
		r.reached("nobody", false)
		r.markAbsent("nobody")
		if stateOf(t, r, "a") != Alive || len(r.list()) != 3 {
			t.Errorf("got %+v, want 3 members, with a alive", r.list())
		}
	})
}

func TestRosterIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // so that Since differs
		r := newRoster(Member{Name: "self", State: Alive})
		for i := range metadata.MaxMembers - 1 {
			name := fmt.Sprint("m", i)
			if err := r.checkCapacity(name); err != nil {
				t.Fatal(err)
			}
			r.markAlive(name, "addr", Meta{})
		}
		if err := r.checkCapacity("one more"); err == nil {
			t.Error("more than MembersMax gateways were admitted")
		}
		if err := r.checkCapacity("m0"); err != nil {
			t.Errorf("a present member: %v", err)
		}
		for i := range 3 * maxAbsent {
			name := fmt.Sprint("g", i)
			r.markAlive(name, "addr", Meta{})
			time.Sleep(time.Second)
			r.markAbsent(name)
		}
		if n := len(r.list()); n != metadata.MaxMembers+maxAbsent {
			t.Errorf("%d members, want %d", n, metadata.MaxMembers+maxAbsent)
		}
		if _, ok := r.get("g0"); ok {
			t.Error("the oldest absent member was not deleted")
		}
		if stateOf(t, r, fmt.Sprint("g", 3*maxAbsent-1)) != Dead {
			t.Error("the most recently absent member was deleted")
		}
		for i := range 100 {
			r.addConflict("m0", "addr", fmt.Sprint("other", i))
		}
		if n := len(r.listConflicts()); n != maxConflicts {
			t.Errorf("%d conflicts, want %d", n, maxConflicts)
		}
	})
}

func TestAddresses(t *testing.T) {
	for in, want := range map[string]string{
		"10.0.0.1": "10.0.0.1:7946", "10.0.0.1:5": "10.0.0.1:5", ":5": "0.0.0.0:5", "": "0.0.0.0:7946",
		"[::1]:5": "[::1]:5", "::1": "[::1]:7946", "[::1]": "[::1]:7946", "[::]:0": "[::]:0",
	} {
		if got, err := bindAddr(in); err != nil || got.String() != want {
			t.Errorf("%q: %v (%v), want %s", in, got, err, want)
		}
	}
	for _, bad := range []string{"host", "host:5", "10.0.0.1:x", "10.0.0.1:66000", "1:2:3"} {
		if got, err := bindAddr(bad); err == nil && got.Port() != DefaultPort {
			t.Errorf("%q: got %v, want an error", bad, got)
		}
	}
	if ip, err := advertised("127.0.0.9:1"); err != nil || ip.String() != "127.0.0.9" {
		t.Errorf("got %v, %v, want 127.0.0.9", ip, err)
	}
	if ip, err := advertised("0.0.0.0:1"); err == nil && (ip.IsUnspecified() || ip.IsLoopback()) {
		t.Errorf("got %v, want an address that others can use", ip)
	}
}

func TestProfileFor(t *testing.T) {
	if p, wireless := ProfileFor("127.0.0.1:7946"); wireless || p != Wired() {
		t.Errorf("profile of loopback: got %+v, wireless %t; want the wired one", p, wireless)
	}
	dir := t.TempDir()
	for _, path := range []string{"eth0", "wlan0/wireless", "wlp1s0/phy80211"} {
		if err := os.MkdirAll(filepath.Join(dir, path), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]bool{"eth0": false, "wlan0": true, "wlp1s0": true, "none": false} {
		if got := isWireless(dir, &net.Interface{Name: name}); got != want {
			t.Errorf("%s: isWireless is %v, want %v", name, got, want)
		}
	}
	if isWireless(dir, nil) {
		t.Error("a nil interface counts as wireless")
	}
	if i := interfaceFor(netip.MustParseAddr("127.0.0.1")); i == nil || i.Flags&net.FlagLoopback == 0 {
		t.Errorf("127.0.0.1 is on %v, want the loopback interface", i)
	}
}

func TestLogWriter(t *testing.T) {
	r := &logRecorder{lines: make(chan string, 2*maxQueuedLines)}
	l := newLogWriter(slog.New(r))
	for range 2 * maxQueuedLines { // must not block without a reader
		fmt.Fprint(l, "[ERR] memberlist: Push/Pull with b failed: timeout\n")
	}
	if len(l.queue) != maxQueuedLines {
		t.Errorf("%d lines are queued, want %d", len(l.queue), maxQueuedLines)
	}
	for len(l.queue) > 0 {
		l.logLine(<-l.queue)
	}
	for _, line := range []string{"[INFO] memberlist: Suspect b has failed, no acks received\n", "[ERR] memberlist: failed to receive: EOF\n",
		"[WARN] memberlist: Refuting a suspect message (from: b)\n", "no level at all", "", "[", "[WARN] x"} {
		l.logLine(line)
	}
	close(r.lines)
	var got []string
	for line := range r.lines {
		got = append(got, line)
	}
	want := []string{"WARN gossip: Push/Pull with b failed: timeout", "WARN gossip: Refuting a suspect message (from: b)", "WARN gossip: x"}
	if !slices.Equal(got, want) {
		t.Errorf("logged %q, want %q", got, want)
	}
	if fmt.Fprint(l, "[DEBUG] memberlist: Stream connection\n"); len(l.queue) != 0 {
		t.Error("a debug line was queued although the logger drops it")
	}
}

// A gateway that has the site key but speaks another version of the protocol can't join.
func TestIncompatibleVersion(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		k, logged := newKey(t), &logRecorder{lines: make(chan string, maxQueuedLines)}
		a := n.start(t, Config{Name: "a", Key: k, Logger: slog.New(logged)})
		b, err := New(Config{Name: "b", Key: k, Bind: "127.0.0.1:0", Profile: Wired(), Logger: slog.New(slog.DiscardHandler), network: &memoryHost{memoryNetwork: n}})
		await.NoError(t, err)
		c := b.memberlistConfig()
		c.Label = ""
		list, err := memberlist.Create(c)
		await.NoError(t, err)
		defer list.Shutdown()
		if _, err := list.Join([]string{a.Addr()}); err == nil {
			t.Fatal("b has joined")
		}
		logged.await(t, "WARN rejected gossip from an incompatible version of Cistern, or from another program address=127.")
		if len(a.Members()) != 1 {
			t.Errorf("got the members %+v, want only a", a.Members())
		}
	})
}

// Probe connects to the gossip port, and hangs up without a word. That is no sign of another version.
func TestProbeIsNoIncompatibleVersion(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		k, logged := newKey(t), &logRecorder{lines: make(chan string, maxQueuedLines)}
		a := n.start(t, Config{Name: "a", Key: k, Logger: slog.New(logged)})
		b := n.start(t, Config{Name: "b", Key: k, Join: []string{a.Addr()}})
		if b.portsClosed(await.Context(t), b.seesState("a", Alive)) {
			t.Fatal("the ports of a are closed")
		}
		time.Sleep(time.Second)
		for len(logged.lines) > 0 {
			if line := <-logged.lines; strings.HasPrefix(line, "WARN") {
				t.Errorf("a logged %q, want no warning", line)
			}
		}
	})
}

// Unauthenticated data changes nothing, and members can still join.
func TestUnauthenticatedData(t *testing.T) {
	t.Parallel()
	k := newKey(t)
	a := start(t, Config{Name: "a", Key: k})
	for _, network := range []string{"udp", "tcp"} {
		for _, b := range [][]byte{{0}, {1}, {9, 9, 9}, {12, 255, 255, 255, 255}, make([]byte, 1400), {244, 1, 0}, {10, 0, 255, 255, 255, 0}} {
			c, err := net.Dial(network, a.Addr())
			if err != nil {
				t.Fatal(err)
			}
			labeled, _ := memberlist.AddLabelHeaderToPacket(b, protocolLabel) // the label is no secret
			if _, err := c.Write(labeled); err != nil {
				t.Fatal(err)
			}
			c.Close()
		}
	}
	b := start(t, Config{Name: "b", Key: k, Join: []string{a.Addr()}})
	a.seesState("b", Alive)
	b.seesState("a", Alive)
	if len(a.Members()) != 2 {
		t.Errorf("got %+v, want 2 members", a.Members())
	}
}

func TestNeighbor(t *testing.T) {
	k, err := newKeys(sitekey.Key{1}, nil)
	if err != nil {
		t.Fatal(err)
	}
	m := &Membership{keys: k}
	good := mdns.ServiceEntry{AddrV4: net.IPv4(10, 0, 0, 1), Port: 7946, InfoFields: append(m.mdnsTags(), "x")}
	if addr, ok := m.neighbor(&good); !ok || addr.String() != "10.0.0.1:7946" {
		t.Errorf("got %v, %v, want 10.0.0.1:7946", addr, ok)
	}
	for name, change := range map[string]func(*mdns.ServiceEntry){
		"another site":    func(e *mdns.ServiceEntry) { e.InfoFields = []string{"site=0123"} },
		"no port":         func(e *mdns.ServiceEntry) { e.Port = 0 },
		"no address":      func(e *mdns.ServiceEntry) { e.AddrV4 = nil },
		"invalid address": func(e *mdns.ServiceEntry) { e.AddrV4 = net.IP{1, 2} },
	} {
		bad := good
		change(&bad)
		if addr, ok := m.neighbor(&bad); ok {
			t.Errorf("%s: got %v, want it rejected", name, addr)
		}
	}
	for i := range 2 * maxNeighbors {
		m.neighbors.add(netip.AddrPortFrom(netip.MustParseAddr("10.0.0.1"), uint16(i+1)))
	}
	if n := len(m.neighbors.list()); n != maxNeighbors {
		t.Errorf("%d neighbors, want %d", n, maxNeighbors)
	}
	m.neighbors.seen[netip.MustParseAddrPort("10.0.0.1:1")] = time.Now().Add(-2 * neighborTTL)
	if n := len(m.neighbors.list()); n != maxNeighbors-1 {
		t.Errorf("%d neighbors after one has expired, want %d", n, maxNeighbors-1)
	}
}

// A conflict is resolved when one of the two gateways returns under a different name.
func TestRenameResolvesConflict(t *testing.T) {
	r := newRoster(Member{Name: "pi", Addr: "10.0.0.1:7610"})
	r.addConflict("pi", "10.0.0.1:7610", "10.0.0.2:7610")
	r.markAlive("pi", "10.0.0.1:7610", Meta{})
	r.markAlive("third", "10.0.0.3:7610", Meta{})
	if len(r.listConflicts()) != 1 {
		t.Error("the conflict was cleared although both gateways still use the name")
	}
	r.markAlive("second", "10.0.0.2:7610", Meta{})
	if got := r.listConflicts(); len(got) > 0 {
		t.Errorf("got %v, want no conflict", got)
	}
}

// The controller would otherwise replace the replicas of a gateway that only restarts.
func TestLeavingMemberHasNotBeenDownSinceItsStart(t *testing.T) {
	r := newRoster(Member{Name: "a", State: Alive, Since: time.Now().Add(-time.Hour)})
	announced := time.Now()
	r.markAlive("a", "addr", Meta{Leaving: true})
	if since := r.members["a"].Since; since.Before(announced) {
		t.Errorf("it has been leaving since %s, want %s", since, announced)
	}
}
