package gossip

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/mdns"

	"cistern/gossip/transport/sitekey"
)

// respond gives g an mDNS response with the tags of its site, which anyone can copy, and further tags.
func (g *gateway) respond(addr netip.AddrPort, tags ...string) {
	g.addNeighbor(&mdns.ServiceEntry{AddrV4: addr.Addr().AsSlice(), Port: int(addr.Port()), InfoFields: append(g.mdnsTags(), tags...)})
}

// Responses from a host without the key neither displace nor delay a gateway's for long, whenever they arrive.
func TestResponsesWithoutKey(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		k := newKey(t)
		a := n.start(t, Config{Name: "a", Key: k})
		b := n.start(t, Config{Name: "b", Key: newKey(t), Older: []sitekey.Key{k}})
		genuine := a.transport.advertise
		flood := func(port uint16) {
			for i := range uint16(10 * maxNeighbors) {
				addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), port+i)
				n.setCut(addr.String(), true) // dials hang
				b.respond(addr, proofTag(k, genuine), proofTag(sitekey.Key{1}, addr))
			}
		}
		flood(1000)
		time.Sleep(time.Minute) // in virtual time
		b.respond(genuine, proofTag(k, genuine))
		responded := time.Now()
		flood(2000)
		if diff := cmp.Diff([]string{a.Addr()}, b.DiscoveryStatus().Absent); diff != "" {
			t.Errorf("addresses in the status (-want +got):\n%s", diff)
		}
		b.seesState("a", Alive)
		if took := time.Since(responded); took > 10*time.Second {
			t.Errorf("joining took %s", took)
		}
	})
}
