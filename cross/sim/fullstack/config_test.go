package fullstack

import (
	"fmt"
	"os"
	"time"

	"github.com/pelletier/go-toml/v2"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/record"
	"cistern/cross/sim/overlay"
	"cistern/gossip/metadata"
)

const (
	keyFile    = overlay.Dir + "/site.key"
	mqttPort   = 1883
	gossipPort = 7610
	sitePort   = 7611
)

// section is a table of a config file.
type section = map[string]any

// loadConfig writes the process's config file, and loads it as `cistern run` does.
func (p *process) loadConfig() (c config.Config, dir *siteconfig.Dir, err error) {
	file := p.g.dataDir() + ".toml"
	text, err := toml.Marshal(p.configFile())
	if err == nil {
		err = os.WriteFile(file, text, 0o600)
	}
	if err == nil {
		dir, err = siteconfig.Open(p.g.dataDir(), check.SiteConfig)
	}
	if err == nil {
		c, err = dir.Start(config.Sources{File: file})
	}
	// These are smaller than a config allows, so that a short run rolls and repacks segments.
	c.Storage.MaxBytes = p.g.diskBytes
	c.Internal.SegmentBytes = p.s.segmentBytes()
	return c, dir, err
}

func (p *process) configFile() section {
	s, g := p.s, p.g
	var streams, routes []section
	for _, c := range p.streams() {
		streams = append(streams, streamSection(c))
		switch c.Name {
		case s.stream.Name, strictStream:
			routes = append(routes, section{"filter": c.Name + "/+/value", "stream": c.Name})
		case stateStream:
			routes = append(routes, section{"filter": "state/#", "stream": c.Name})
		}
	}
	file := section{
		"gateway": section{"name": g.name, "site": "site", "data": g.dataDir()},
		"storage": section{"daily_write_budget": g.budget},
		"stream":  streams,
		"mqtt": section{
			"headers":  []string{record.HeaderTopic, record.HeaderID},
			"listener": []section{{"address": g.address(mqttPort), "anonymous": true}},
			"route":    append(routes, section{"filter": "#", "stream": controlStream}),
		},
		"uplink":   section{"kafka": section{"brokers": []string{upstreamAddr.String()}}},
		"status":   section{"http": ""},
		"internal": s.timings(),
	}
	if s.hasCommands {
		file["downlink"] = section{"topic": "commands.{site}", "allow": []string{"+/set"}}
	}
	if !p.config.standalone {
		var join []string
		for _, other := range s.gateways {
			join = append(join, other.address(gossipPort))
		}
		file["site"] = section{"key_file": keyFile, "gossip": g.address(gossipPort), "listen": g.address(sitePort),
			"join": join, "mdns": false, "bootstrap_expect": len(s.gateways), "zone": "hall"}
	}
	return file
}

// timings shortens the controller's waits, so that leaders, drainers and replicas move during a run.
func (s *site) timings() section {
	if s.isReference {
		return section{}
	}
	t := section{"rebalance_after": "5s", "drain_after": "2s", "drain_back_after": "3s"}
	if len(s.gateways) > s.stream.Replicas {
		t["replace_after"] = "8s"
	}
	return t
}

// streams returns the streams that the process declares.
func (p *process) streams() (all []metadata.StreamConfig) {
	s := p.s
	main := s.stream
	if p.config.redirected {
		main.Topic = otherTopic
	}
	if !p.config.removed {
		all = append(all, main)
	}
	if s.hasStrictStream {
		all = append(all, s.strictConfig())
	}
	if s.hasFloor() {
		all = append(all, s.stateConfig())
	}
	return append(all, s.commandStreams()...)
}

func streamSection(c metadata.StreamConfig) section {
	stream := section{"name": c.Name, "partitions": c.Partitions, "topic": c.Topic, "drain": !bool(c.SiteOnly), "codec": "none",
		"replicas": c.Replicas, "min_insync": c.MinInsync, "retention": fmt.Sprint(c.RetentionTime.Round(time.Millisecond))}
	if c.CommitWindow != metadata.WindowAuto {
		stream["commit_window"] = c.CommitWindow.String()
	}
	if c.Acks == metadata.AcksLeader {
		stream["acks"] = 1
	}
	return stream
}
