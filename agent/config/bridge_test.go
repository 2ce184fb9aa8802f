package config

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/base/await"
)

const bridgeTable = "[[bridge]]\nname = 'b'\nurl = 'mqtt://h'\nclient_id = 'c'\n"

func TestBridgeDefaults(t *testing.T) {
	type bridge struct {
		Topics            []topicmap.Rule
		LocalCleanSession bool
	}
	a := topicmap.Rule{Filter: "a", Direction: "out", QoS: 1}
	b := topicmap.Rule{Filter: "b", Direction: "in", QoS: 0}
	for options, want := range map[string]bridge{
		"topics = ['a', { filter = 'b', qos = 0, direction = 'in' }]":       {Topics: []topicmap.Rule{a, b}},
		"clean_session = true\n[[bridge.topics]]\nfilter = 'a'":             {Topics: []topicmap.Rule{a}, LocalCleanSession: true},
		"clean_session = true\nlocal_clean_session = false\ntopics = ['a']": {Topics: []topicmap.Rule{a}},
	} {
		c, err := Parse("f", []byte(bridgeTable+options))
		await.NoError(t, err)
		got := bridge{Topics: c.Bridges[0].Topics, LocalCleanSession: c.Bridges[0].LocalCleanSession}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", options, diff)
		}
	}
}

func TestBridgeErrors(t *testing.T) {
	const valid = bridgeTable + "topics = ['a']\n"
	checkErrors(t, map[string]errorCase{
		"direction":         {bridgeTable + "topics = [{ filter = 'a', direction = 'up' }]", `f:5:1: bridge[0].topics[0].direction: is "up"`},
		"misspelled option": {bridgeTable + "topics = [{ filter = 'a', remote_prefx = 'b' }]", `did you mean "remote_prefix"?`},
		"not an array":      {bridgeTable + "topics = 'a'", `write ["a"]`},
		"no filter":         {bridgeTable + "topics = [{ local_prefix = 'a' }]", `a rule has no filter`},
		"wildcard":          {bridgeTable + "topics = [{ filter = 'a', local_prefix = '+/' }]", `the prefix "+/" has a wildcard`},
		"half a level":      {bridgeTable + "topics = [{ filter = '#', remote_prefix = 'a' }]", `"a#" is not a topic filter`},
		"$ on site":         {bridgeTable + "topics = ['$aws/#']", `begins with $ on site`},
		"shared":            {bridgeTable + "topics = ['$share/a/#']", `is a shared subscription`},
		"to itself":         {strings.Replace(valid, "//h", "//localhost", 1), `where this gateway listens`},
		"no rule":           {bridgeTable, `bridge[0].topics: is missing`},
		"no name":           {strings.Replace(valid, "name", "user", 1), `name is missing`},
		"no url":            {strings.Replace(valid, "url", "user", 1), `url is missing`},
		"no client id":      {strings.Replace(valid, "client_id", "user", 1), `client_id is missing`},
		"password in URL":   {strings.Replace(valid, "//", "//u:p@", 1), `bridge[0].url: secrets don't belong`},
		"one name twice":    {valid + strings.Replace(valid, "'c'", "'d'", 1), `like that of a bridge above`},
		"one id twice":      {valid + strings.Replace(valid, "'b'", "'d'", 1), `allows only one connection`},
		"id of the uplink":  {valid + "[uplink.mqtt]\nurl = 'mqtt://h'\nclient_id = 'c'", `allows only one connection`},
		"other scheme":      {valid + "fallback_urls = ['mqtts://b']", `whose scheme differs from the scheme of url`},
	})
}

// TLS options next to a URL without TLS must not pass for an encrypted connection.
func TestTLSOptionsNeedATLSURL(t *testing.T) {
	brokers := map[string]string{"bridge[0]": bridgeTable + "topics = ['a']\n", "uplink.mqtt": "[uplink.mqtt]\nurl = 'mqtt://h:8883'\n"}
	cases := map[string]errorCase{}
	for path, broker := range brokers {
		header := "[" + strings.TrimSuffix(path, "[0]") + ".tls]\n"
		for _, options := range []string{
			header, header + "ca_file = 'ca'", header + "cert_file = 'c'\nkey_file = 'k'", header + "min_version = '1.3'",
			"tls.server_name = 'n'", "tls = { ca_file = 'ca' }",
		} {
			cases[path+" "+options] = errorCase{broker + options, path + ".tls: has no effect with this url"}
			_, err := Parse("f", []byte(strings.Replace(broker, "mqtt://", "mqtts://", 1)+options))
			await.NoError(t, err)
		}
		_, err := Parse("f", []byte(broker+header+"ca_file = ''\nmin_version = '1.2'"))
		await.NoError(t, err)
		for _, scheme := range []string{"tcp", "ssl", "ws", "wss"} {
			cases[path+" "+scheme] = errorCase{strings.Replace(broker, "mqtt:", scheme+":", 1), path + ".url: is"}
		}
	}
	cases["skip_hostname_check"] = errorCase{brokers["bridge[0]"] + "tls.skip_hostname_check = true", "start url with mqtts://"}
	cases["audience with token_file"] = errorCase{
		"[uplink.kafka.sasl]\nmechanism = 'OAUTHBEARER'\ntoken_file = 't'\naudience = 'a'", "uplink.kafka.sasl.audience: has no effect with token_file",
	}
	cases["audience without OAuth"] = errorCase{
		"[uplink.kafka.sasl]\nmechanism = 'PLAIN'\nuser = 'u'\npassword_file = 'p'\naudience = 'a'", `audience, ca_file and extensions need mechanism = "OAUTHBEARER"`,
	}
	cases["token_url"] = errorCase{
		"[uplink.kafka.sasl]\nmechanism = 'OAUTHBEARER'\nuser = 'u'\npassword_file = 'p'\ntoken_url = 'http://h/token'\nca_file = 'ca'",
		"uplink.kafka.sasl.ca_file: has no effect with this token_url",
	}
	checkErrors(t, cases)
}
