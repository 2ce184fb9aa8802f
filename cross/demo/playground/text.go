package main

import (
	"fmt"
	"strings"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// intro returns the lines that are printed once: the addresses, and commands to paste. Together with a frame,
// they fit a terminal of 80 by 24.
func (p *playground) intro() []line {
	u := p.upstream
	kafka := "a stand-in for Kafka"
	if u.consumer == nil {
		kafka = "your Kafka"
	}
	lines := []line{
		nil,
		{{bold, "Cistern playground"}, {plain, fmt.Sprintf(": %d devices, %d gateways and %s", len(models), gateways, kafka)}},
		{{plain, "Web UI "}, {cyan, "http://" + p.web}, {plain, "   MQTT "}, {cyan, p.mqtt}, {plain, "   Kafka "}, {cyan, u.brokers}},
		{{dim, "Web UI and MQTT forward to a live gateway (*), like a real site's virtual IP."}},
	}
	if len(p.takenPorts) > 0 {
		lines = append(lines, line{{yellow, "Not the usual ports: another program has " + strings.Join(p.takenPorts, ", ") + "."}})
	}
	if u.consumer == nil {
		lines = append(lines, line{{yellow, fmt.Sprintf("It writes to the Kafka topics %s and %s, and leaves them there.", u.topic, metadata.StatusStream)}})
	}
	kcat := "kcat -b " + u.brokers
	if u.secured {
		kcat += " -F YOUR_KCAT_CONFIG"
	}
	mqtt := "-h 127.0.0.1 -p " + portOf(p.mqtt)
	return append(lines,
		nil,
		line{{plain, fmt.Sprintf("  mosquitto_pub %s -q 1 -t %s -m 21.5", mqtt, ownTopic)}},
		line{{plain, fmt.Sprintf("  mosquitto_sub %s -v -t '%s#'", mqtt, plantPrefix)}},
		// kcat exits after an empty fetch. With its default wait of 500 ms, the sensors rarely allow one.
		line{{plain, fmt.Sprintf(`  %s -Ceqt %s -X fetch.wait.max.ms=10 -K= | grep %s`, kcat, u.topic, ownTopic)}},
		line{{plain, fmt.Sprintf("  %s status --data %s", p.cistern, p.data)}, {dim, "    # or tail, devices, check"}},
		nil,
	)
}

// frame is the part of the screen that changes.
type frame struct {
	gateways []line
	uplink   line
	counters line
	own      line // the user's messages in Kafka; nil if unknown
	health   span
	event    string // "" if nothing has happened since the previous frame
	keys     line
}

// label starts a line of a frame.
func label(name string) span { return span{plain, fmt.Sprintf("%-*s", labelWidth, name)} }

const labelWidth = 12

func (p *playground) frame() frame {
	s := &p.state
	f := frame{event: human.Printable(p.event), health: span{green, human.Printable(s.summary.Text)}}
	switch s.summary.Severity {
	case api.Warn:
		f.health.style = yellow
	case api.Failing:
		f.health.style = red
	}
	for i, g := range p.site.Gateways {
		name := g.Name
		color := red
		if s.gateways[i] == up {
			color = green
			if i == int(p.vip.owner.Load()) {
				name += " *"
			}
		}
		f.gateways = append(f.gateways, line{label(name), {color, fmt.Sprintf("%-10s", s.gateways[i])},
			{dim, fmt.Sprintf("MQTT %s   web UI http://%s", g.Address, g.WebAddress)}})
	}

	uplink := span{green, "up"}
	uplinkKey := "cut"
	if p.uplinkCut {
		uplink = span{red, "cut"}
		uplinkKey = "restore"
	}
	f.uplink = line{label("uplink"), uplink}

	inKafka := s.drained()
	if p.upstream.consumer != nil {
		inKafka = s.arrived.all
		f.own = line{label("yours"), {dim, "none in Kafka yet"}}
	}
	f.counters = line{label("messages"),
		{plain, "acknowledged "}, {bold, human.Count(s.acked())},
		{plain, "   backlog "}, {bold, human.Count(max(0, s.acked()-inKafka))},
		{plain, "   in Kafka "}, {bold, human.Count(inKafka)}}
	if s.arrived.own > 0 {
		f.own = line{label("yours"), {bold, human.Count(s.arrived.own)}, {plain, " in Kafka, the latest: "}, {bold, human.Printable(s.arrived.lastOwn)}}
	}

	f.keys = line{
		{cyan, "u"}, {plain, " " + uplinkKey + " uplink  "},
		{cyan, "1 2 3"}, {plain, " kill/restart gateway  "},
		{cyan, "s"}, {plain, " sensor off/on  "},
		{cyan, "p"}, {plain, " publish  "},
		{cyan, "q"}, {plain, " quit"},
	}
	return f
}
