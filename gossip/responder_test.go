package gossip

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"cistern/gossip/base/await"
)

// summary is what a resolver looks at in a response.
type summary struct {
	ID        uint16
	Questions []dns.Question
	Answers   []string
	Multicast bool
}

func siteResponder(site SiteHost) *responder {
	return &responder{records: func(q dns.Question, asker netip.AddrPort) []dns.RR {
		if !site.isAskedFor(q) {
			return nil
		}
		return addressRecords(q, site.address(asker, netip.MustParseAddr("10.0.0.11")))
	}}
}

// ask returns the response to a query with the ID 7 from a port on loopback, or nil.
func ask(t *testing.T, r *responder, port uint16, query dns.Msg) *summary {
	t.Helper()
	query.Id = 7
	packet, err := query.Pack()
	await.NoError(t, err)
	packet, isForAll := r.respond(packet, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port))
	if packet == nil {
		return nil
	}
	var m dns.Msg
	await.NoError(t, m.Unpack(packet))
	if want := (dns.MsgHdr{Id: m.Id, Response: true, Authoritative: true}); m.MsgHdr != want {
		t.Errorf("got the header %+v, want %+v", m.MsgHdr, want)
	}
	s := &summary{ID: m.Id, Questions: m.Question, Multicast: isForAll}
	for _, record := range m.Answer {
		s.Answers = append(s.Answers, strings.Join(strings.Fields(record.String()), " ")) // a cache-flush bit would change IN
	}
	return s
}

func TestResponsesForSiteName(t *testing.T) {
	const name, oneShot = "Plant-VIP.local.", 50000
	question := func(recordType, class uint16) []dns.Question {
		return []dns.Question{{Name: name, Qtype: recordType, Qclass: class}}
	}
	a, aaaa := question(dns.TypeA, dns.ClassINET), question(dns.TypeAAAA, dns.ClassINET)
	vip := SiteHost{Name: "plant-vip.local", VIP: netip.MustParseAddr("10.0.0.10")}
	vip6 := SiteHost{Name: vip.Name, VIP: netip.MustParseAddr("fd00::10")}
	serving := SiteHost{Name: vip.Name, Serves: func() bool { return true }}
	waiting := SiteHost{Name: vip.Name, Serves: func() bool { return false }}
	address := []string{name + " 10 IN A 10.0.0.10"}
	for title, test := range map[string]struct {
		site      SiteHost
		port      uint16
		questions []dns.Question
		want      *summary
	}{
		"one-shot":              {vip, oneShot, a, &summary{ID: 7, Questions: a, Answers: address}},
		"one-shot, IPv6 first":  {vip, oneShot, aaaa, &summary{ID: 7, Questions: aaaa}},
		"one-shot, IPv6 site":   {vip6, oneShot, aaaa, &summary{ID: 7, Questions: aaaa, Answers: []string{name + " 10 IN AAAA fd00::10"}}},
		"mDNS":                  {vip, mdnsPort, a, &summary{Answers: address, Multicast: true}},
		"mDNS, unicast":         {vip, mdnsPort, question(dns.TypeA, dns.ClassINET|wantsUnicast), &summary{Answers: address}},
		"mDNS, any type":        {vip, mdnsPort, question(dns.TypeANY, dns.ClassINET), &summary{Answers: address, Multicast: true}},
		"mDNS, IPv6":            {vip, mdnsPort, aaaa, &summary{Answers: []string{name + " 10 IN NSEC " + name + " A"}, Multicast: true}},
		"a repeated question":   {vip, mdnsPort, append(a, a...), &summary{Answers: address, Multicast: true}},
		"another class":         {vip, oneShot, question(dns.TypeA, dns.ClassCHAOS), nil},
		"another name":          {SiteHost{Name: "shed-vip.local", VIP: vip.VIP}, oneShot, a, nil},
		"no virtual IP":         {serving, oneShot, a, &summary{ID: 7, Questions: a, Answers: []string{name + " 10 IN A 127.0.0.1"}}},
		"not serving":           {waiting, oneShot, a, nil},
		"not serving, for IPv6": {waiting, oneShot, aaaa, nil},
	} {
		got := ask(t, siteResponder(test.site), test.port, dns.Msg{Question: test.questions})
		if diff := cmp.Diff(test.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", title, diff)
		}
	}
	for _, header := range []dns.MsgHdr{{Response: true}, {Opcode: dns.OpcodeUpdate}, {Rcode: dns.RcodeRefused}} {
		if got := ask(t, siteResponder(vip), oneShot, dns.Msg{MsgHdr: header, Question: a}); got != nil {
			t.Errorf("a message with %+v got the response %+v", header, got)
		}
	}
}
