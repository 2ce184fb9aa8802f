package card

import (
	"strings"
	"testing"
)

func TestCheckMachine(t *testing.T) {
	fixed := func(address, router string) Machine { return Machine{Address: address, Router: router} }
	for want, machines := range map[string][]Machine{
		"": {
			{Address: dhcp, Hostname: "Hall-1", Interface: "eth0.7", DNS: []string{"10.0.0.1"}, NTP: []string{"ntp.example.org.", "fd00::1", "10.0.0.1"}},
			fixed("10.0.0.5/24", "10.0.0.1"), fixed("10.0.0.0/31", "10.0.0.1"), fixed("10.0.1.255/16", ""),
		},
		"address": {
			fixed("", ""), fixed("10.0.0.5", ""), fixed("10.0.0.0/24", ""), fixed("10.0.0.255/24", ""), fixed("127.0.0.2/8", ""),
			fixed("224.0.0.5/24", ""), fixed("10.0.0.5/7", ""), fixed("fd00::5/64", ""),
		},
		"router":       {fixed(dhcp, "10.0.0.1"), fixed("10.0.0.5/24", "10.0.1.1"), fixed("10.0.0.5/24", "10.0.0.5"), fixed("10.0.0.5/24", "';reboot'")},
		"hostname":     {{Address: dhcp, Hostname: "-a"}, {Address: dhcp, Hostname: "a.b"}, {Address: dhcp, Hostname: "a\n"}, {Address: dhcp, Hostname: strings.Repeat("a", 64)}},
		"interface":    {{Address: dhcp, Interface: "a'b"}, {Address: dhcp, Interface: strings.Repeat("a", 16)}},
		"wifi_country": {{Address: dhcp, WiFiCountry: "de"}},
		"dns":          {{Address: dhcp, DNS: []string{"dns.example"}}, {Address: dhcp, DNS: []string{"0.0.0.0"}}},
		"ntp":          {{Address: dhcp, NTP: []string{"a b"}}, {Address: dhcp, NTP: []string{"fe80::1%'"}}, {Address: dhcp, NTP: []string{""}}},
	} {
		for _, m := range machines {
			got := ""
			m.Check(func(key, _ string) { got += key })
			if got != want {
				t.Errorf("%+v: got errors in %q, want in %q", m, got, want)
			}
		}
	}
}
