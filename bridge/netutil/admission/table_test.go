package admission

import (
	"net/netip"
	"slices"
	"testing"
)

// An address with many silent connections loses its own connections, and nobody else's.
func TestSilentConnections(t *testing.T) {
	table := NewTable(100, 10, "", "", nil)
	var evicted []string
	add := func(name, address string) *Conn {
		return table.Add(netip.MustParseAddr(address), func() { evicted = append(evicted, name) })
	}
	waiting := []*Conn{add("device", "10.0.0.1"), add("device", "10.0.0.2"), add("device", "10.0.0.2")}
	for range 1000 {
		add("flood", "10.0.0.9")
	}
	if slices.Contains(evicted, "device") || len(evicted) < 903 {
		t.Errorf("evicted %d connections of the flood, and a device: %v", len(evicted), slices.Contains(evicted, "device"))
	}
	for _, c := range waiting {
		if !c.Authenticate("adam", false) {
			t.Error("an authenticated connection was rejected")
		}
	}
	if n := table.Clients(); n != len(waiting) {
		t.Errorf("%d clients, want %d", n, len(waiting))
	}
}

// When there are too many clients, the user with the most connections loses its newest one.
func TestManyClients(t *testing.T) {
	table := NewTable(100, 4, "", "", nil)
	var evicted []string
	authenticate := func(name, user string) *Conn {
		c := table.Add(netip.MustParseAddr("10.0.0.1"), func() { evicted = append(evicted, name) })
		if !c.Authenticate(user, false) {
			evicted = append(evicted, name)
		}
		return c
	}
	first := authenticate("greedy 1", "greedy")
	authenticate("greedy 2", "greedy")
	authenticate("greedy 3", "greedy")
	authenticate("anonymous", "")
	authenticate("adam 1", "adam")
	authenticate("adam 2", "adam")
	authenticate("greedy 4", "greedy")
	if want := []string{"greedy 3", "adam 2", "greedy 4"}; !slices.Equal(evicted, want) {
		t.Errorf("evicted %q, want %q", evicted, want)
	}
	first.Remove()
	first.Remove()
	if n := table.Clients(); n != 3 {
		t.Errorf("%d clients after one left, want 3", n)
	}
}

// Each silent connection comes from a different address. The oldest ones are evicted.
func TestSilentConnectionsOfManyAddresses(t *testing.T) {
	table := NewTable(10, 10, "", "", nil)
	var evicted []byte
	for i := range byte(13) {
		table.Add(netip.AddrFrom4([4]byte{10, 0, 0, i}), func() { evicted = append(evicted, i) })
	}
	if want := []byte{0, 1, 2}; !slices.Equal(evicted, want) {
		t.Errorf("evicted %v, want %v", evicted, want)
	}
}
