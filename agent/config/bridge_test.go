package config

import (
	"fmt"
	"testing"

	"cistern/gossip/base/await"
)

const bridgeTable = "[uplink.mqtt]\nurl = 'mqtt://h'\nclient_id = 'c'\n"

func TestBridgeRoutes(t *testing.T) {
	const alarms = "\n[[stream]]\nname = 'alarms'\n[[mqtt.route]]\nfilter = 'a/alarm/#'\nstream = 'alarms'"
	for text, want := range map[string]string{
		`topics = ["#", "a"]`: "#>mqtt; mqtt:true",
		`topics = ["a/#", "a/b", { filter = "in", direction = "in" }, { filter = "+", direction = "both", local_prefix = "b/" }]`: "a/#>mqtt b/+>mqtt #>local; mqtt:true local:false",
		`topics = ["a/#"]` + alarms: "a/alarm/#>alarms a/#>mqtt #>local; alarms:true mqtt:true local:false",
	} {
		c, err := Parse("f", []byte(bridgeTable+text))
		await.NoError(t, err)
		got := ""
		for _, r := range c.MQTT.Routes {
			got += fmt.Sprintf(" %s>%s", r.Filter, r.Stream)
		}
		got += ";"
		for _, s := range c.Streams {
			got += fmt.Sprintf(" %s:%t", s.Name, s.Drains())
		}
		if got[1:] != want {
			t.Errorf("%s:\n got%s\nwant %s", text, got, want)
		}
	}
}

func TestBridgeRuleDefaults(t *testing.T) {
	c, err := Parse("f", []byte(bridgeTable+`qos = 2
prefix = "p/"
topics = ["a", { filter = "b", qos = 0, remote_prefix = "r/" }]
[[mqtt.source]]
url = "mqtt://other"
client_id = "c"
topics = ["c"]
[status]
report = "1m"`))
	await.NoError(t, err)
	got := fmt.Sprint(c.Uplink.MQTT.Rules(), c.MQTT.Sources[0].Topics, c.Uplink.OmitsReports)
	if want := "[{a out 2  p/} {b out 0  p/r/}] [{c in 1  }] false"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestBridgeErrors(t *testing.T) {
	const source = "[[mqtt.source]]\nurl = 'mqtt://h'\nclient_id = 'c'\n"
	checkErrors(t, map[string]errorCase{
		"direction":         {bridgeTable + "topics = [{ filter = 'a', direction = 'up' }]", `f:4:1: uplink.mqtt.topics[0].direction: is "up"`},
		"misspelled option": {bridgeTable + "topics = [{ filter = 'a', remote_prefx = 'b' }]", `did you mean "remote_prefix"?`},
		"not an array":      {bridgeTable + "topics = 'a'", `write ["a"]`},
		"no filter":         {bridgeTable + "topics = [{ local_prefix = 'a' }]", `a rule has no filter`},
		"wildcard":          {bridgeTable + "topics = [{ filter = 'a', local_prefix = '+/' }]", `the prefix "+/" has a wildcard`},
		"half a level":      {bridgeTable + "topics = [{ filter = '#', remote_prefix = 'a' }]", `"a#" is not a topic filter`},
		"$ on site":         {bridgeTable + "topics = ['$aws/#']", `begins with $ on site`},
		"only in":           {bridgeTable + "topics = [{ filter = 'a', direction = 'in' }]", `read the broker with [[mqtt.source]]`},
		"no client id":      {"[uplink.mqtt]\nurl = 'mqtt://h'\ntopics = ['a']", `needs a client id`},
		"leaking route":     {bridgeTable + "topics = ['a/+']\n[[mqtt.route]]\nfilter = 'a/#'", `the bridge does not send all these topics`},
		"drained local":     {bridgeTable + "topics = ['a']\n[[stream]]\nname = 'local'", `set drain = false`},
		"undrained mqtt":    {bridgeTable + "topics = ['a']\n[[stream]]\nname = 'mqtt'\ndrain = false", `set drain = true`},
		"one id twice":      {bridgeTable + "topics = ['a']\n" + source + "topics = ['b']", `which the uplink uses`},
		"source sends":      {source + "topics = [{ filter = 'a', direction = 'both' }]", `a source only reads`},
		"plain fallback":    {"[uplink.mqtt]\nurl = 'mqtts://h'\nfallback_urls = ['mqtt://b']", `whose scheme differs from the scheme of url`},
		"state, no bridge":  {bridgeTable + "remote_state_topic = 's'", `only for a bridge`},
	})
}
