package config

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

// withKey is the minimal configuration of a gateway in a site.
const withKey = "[site]\nkey_file = 'k'\n"

func TestSiteOptions(t *testing.T) {
	const text = `
gateway = { name = "gateway-1", site = "plant-7" }

[site]
key_file = "site.key"
gossip = "10.0.0.4:7610"
listen = "10.0.0.4:7611"
advertise = "gateway-1.plant.example"
join = ["10.0.0.5:7610", "gateway-3:7610"]
mdns = true
zone = "hall-2"
bootstrap_expect = 5

[[stream]]
name = "mqtt"
replicas = 5
min_insync = 3

[[bridge]]
name = "a"
url = "mqtt://broker:1883"
topics = ["#"]

[[bridge]]
name = "b"
url = "mqtt://broker:1883"
client_id = "other"
topics = ["#"]
`
	c, err := Parse("f", []byte(text))
	await.NoError(t, err)
	want := Site{
		KeyFile: "site.key", Gossip: "10.0.0.4:7610", Listen: "10.0.0.4:7611", Advertise: "gateway-1.plant.example",
		Join: []string{"10.0.0.5:7610", "gateway-3:7610"}, MDNS: true, Zone: "hall-2", BootstrapExpect: 5,
	}
	if diff := cmp.Diff(want, c.Site, allFields); diff != "" || !c.IsSite() {
		t.Errorf("IsSite is %t; site (-want +got):\n%s", c.IsSite(), diff)
	}
	if s := c.Streams[0]; s.Replicas != 5 || s.MinInsync != 3 {
		t.Errorf("stream: got %+v, want 5 replicas, 3 in sync", s)
	}
	if a, b := c.Bridges[0].ClientID, c.Bridges[1].ClientID; a != "cistern-plant-7-a" || b != "other" {
		t.Errorf("client IDs of the sources: got %q and %q, want cistern-plant-7 and other", a, b)
	}
}

func TestSiteErrors(t *testing.T) {
	checkErrors(t, map[string]errorCase{
		"no key":            {"[site]\njoin = ['10.0.0.5:7610']", "f:1:2: site: a site needs a key (create a key with `cistern site init`"},
		"open without key":  {"[site]\ngossip = '0.0.0.0:7610'\nkey_file = ''", `f:1:2: site: a site needs a key`},
		"only defaults":     {"[site]\nmdns = false", `f:1:2: site: a site needs a key`},
		"the key itself":    {"[site]\nkey = 'x'", `f:2:1: site.key: secrets don't belong in the configuration (put it in a file with mode 0600 and point to it with key_file)`},
		"gossip":            {withKey + "gossip = '10.0.0.5'", `f:3:1: site.gossip: "10.0.0.5" is not an address: address 10.0.0.5: missing port in address (addresses look like "10.0.0.5:7610")`},
		"listen":            {withKey + "listen = '10.0.0.5:port'", `f:3:1: site.listen: "10.0.0.5:port" is not an address: the port is "port"; allowed values are 0 to 65535`},
		"join no port":      {withKey + "join = ['10.0.0.5']", `f:3:1: site.join: "10.0.0.5" is not an address: address 10.0.0.5: missing port`},
		"join wildcard":     {withKey + "join = ['0.0.0.0:7610']", `f:3:1: site.join: "0.0.0.0:7610" is not an address to connect to`},
		"join port 0":       {withKey + "join = ['10.0.0.5:0']", `is not an address to connect to`},
		"advertise a port":  {withKey + "advertise = '10.0.0.5:7610'", `f:3:1: site.advertise: is "10.0.0.5:7610"; must be the IP address or host name that others connect to (the ports come from`},
		"advertise all":     {withKey + "advertise = '::'", `f:3:1: site.advertise: is "::"; must be`},
		"gateway's name":    {"[gateway]\nname = 'hall 2'\n" + withKey, `f:2:1: gateway.name: gateway name "hall 2": must be`},
		"min_insync":        {"[[stream]]\nname = 'a'\nreplicas = 2\nmin_insync = 3", `f:4:1: stream[0].min_insync: is 3; at most 2 is allowed (the value of replicas)`},
		"reserved stream":   {"[[stream]]\nname = 'cistern.a'", `f:2:1: stream[0].name: is "cistern.a"; names that begin with cistern. are reserved for the gateway`},
		"route to reserved": {"[[mqtt.route]]\nfilter = '#'\nstream = 'cistern.mqtt'", `stream "cistern.mqtt" is not declared`},
	})
}

func TestVirtualIPErrors(t *testing.T) {
	const address = withKey + "virtual_ip = '10.0.0.10/24'\n"
	cases := map[string]errorCase{
		"no site":   {"[site]\nvirtual_ip = '10.0.0.10/24'", "f:2:1: site.virtual_ip: moves between the gateways of a site, and this gateway is standalone (give"},
		"advertise": {address + "advertise = '10.0.0.10'", `f:4:1: site.advertise: is "10.0.0.10"; that is virtual_ip in [site], which moves`},
		"listener":  {address + "[[mqtt.listener]]\naddress = '10.0.0.10:1883'\nanonymous = true", `f:5:1: mqtt.listener[0].address: is "10.0.0.10:1883"; that is virtual_ip in [site]`},
	}
	for _, a := range []string{"10.0.0.10", "10.0.0.10/32", "10.0.0.0/24", "10.0.0.255/24", "127.0.0.2/8", "fe80::1/64", "gateways/24"} {
		cases[a] = errorCase{withKey + "virtual_ip = '" + a + "'", `f:3:1: site.virtual_ip: is "` + a + `"; must be a free address`}
	}
	checkErrors(t, cases)
}

func TestAdvertiseHost(t *testing.T) {
	for _, test := range []struct{ gossip, advertise, want string }{
		{"10.0.0.5:7610", "", "10.0.0.5"}, {"0.0.0.0:7610", "gw", "gw"}, {"[fd00::1]:7610", "", "fd00::1"}, {"127.0.0.2:0", "", "127.0.0.2"}, {":7610", "", ""},
	} {
		s := Site{Gossip: test.gossip, Advertise: test.advertise}
		if got := s.AdvertiseHost(); got != test.want {
			t.Errorf("gossip %q, advertise %q: got %q, want %q", test.gossip, test.advertise, got, test.want)
		}
	}
}

func TestSiteDefaults(t *testing.T) {
	type network struct {
		gossip, listen string
		mdns           bool
	}
	for text, want := range map[string]network{
		"":                                      {gossip: ":7610", listen: ":7611", mdns: true},
		"gossip = '127.0.0.2:1'":                {gossip: "127.0.0.2:1", listen: "127.0.0.2:7611", mdns: true},
		"listen = '[::1]:1'":                    {gossip: "[::1]:7610", listen: "[::1]:1", mdns: true},
		"mdns = false":                          {gossip: ":7610", listen: ":7611", mdns: false},
		"join = ['10.0.0.5:7610']":              {gossip: ":7610", listen: ":7611", mdns: false},
		"join = ['10.0.0.5:7610']\nmdns = true": {gossip: ":7610", listen: ":7611", mdns: true},
	} {
		c, err := Parse("f", []byte(withKey+text))
		got := network{gossip: c.Site.Gossip, listen: c.Site.Listen, mdns: c.Site.MDNS}
		if err != nil || got != want {
			t.Errorf("%s: got %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestMQTTHasUsers(t *testing.T) {
	const open, kafka = "[[mqtt.listener]]\naddress = ':1883'\n", "[kafka]\nlisten = ':9092'\n"
	for text, want := range map[string]struct{ mqtt, kafka bool }{
		withKey + open:                                 {true, true},
		withKey + open + "anonymous = true":            {false, false},
		withKey + "[mqtt]\npassword_file='u'\n" + open: {true, true},
		open:                                 {true, true},
		kafka:                                {false, true},
		withKey + kafka:                      {false, true},
		withKey + kafka + "anonymous = true": {false, false},
		withKey + "[kafka]\nlisten = '127.0.0.1:9092'": {false, false},
		withKey: {false, false},
	} {
		c, err := Parse("f", []byte(text))
		if err != nil || c.MQTTHasUsers() != want.mqtt || c.KafkaHasUsers() != want.kafka {
			t.Errorf("%s\ngot %v for MQTT, %v for Kafka, %v; want %+v", text, c.MQTTHasUsers(), c.KafkaHasUsers(), err, want)
		}
	}
}
