package config

import (
	"cmp"
	"errors"
	"slices"
)

// retired has the keys of version 0.9.0 whose values the gateway now chooses. They are ignored, so that a gateway starts after an
// update. A key that the gateway can't do without belongs in removed instead.
var retired = []string{
	"gateway.memory_limit", "site.rebalance_after", "site.park_after",
	"site.timing.probe_interval", "site.timing.probe_timeout", "site.timing.suspicion_mult", "site.timing.suspicion_max_mult",
	"site.timing.gossip_interval", "site.timing.raft_election", "site.timing.raft_lease", "site.timing.drain_back_after",
	"storage.segment_bytes", "storage.scrub_every", "stream.commit_bytes", "mqtt.connect_timeout", "mqtt.route.payload", "mqtt.source.retained",
	"uplink.ramp_up", "uplink.rebatch", "uplink.kafka.request_bytes",
	"board.look_every", "board.watchdog_timeout", "board.button.hold",
}

// retiredHints has the fix for the retired keys that have a successor.
var retiredHints = map[string]string{
	"uplink.rebatch":       "remove it: waiting records are always merged. To make new records wait for more, set linger in [uplink]",
	"mqtt.source.retained": "remove it: a source now stores each retained message of its broker that differs from the one on site",
	"mqtt.route.payload":   "remove it, and narrow the filter: the route now takes every payload, so that the messages of a topic stay in order",
}

// ErrRetired is the problem of a key that IsRetired.
var ErrRetired = errors.New("has no effect in versions after 0.9.0")

// IsRetired reports whether a key, such as stream[1].commit_bytes or stream.commit_bytes, is ignored.
func IsRetired(path string) bool {
	return slices.Contains(retired, entryNumber.ReplaceAllString(path, ""))
}

// Ignored returns a line for each retired key in the files of c and in the site's settings.
func (c *Config) Ignored() []string { return c.ignored }

// findRetired returns the lines for Config.Ignored. at has the keys of one file.
func (d *document) findRetired(at map[string]position) (lines []string) {
	for path, place := range at {
		if !IsRetired(path) {
			continue
		}
		if place.file == d.settings {
			place = position{file: settingsName}
		}
		e := Error{place.file, place.line, place.column, path, ErrRetired.Error(), cmp.Or(retiredHints[entryNumber.ReplaceAllString(path, "")], "remove it")}
		lines = append(lines, e.Error())
	}
	slices.Sort(lines)
	return lines
}
