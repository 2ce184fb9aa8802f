package api

import (
	"cistern/gossip/metadata"
)

// Flow describes the traffic through a site, from its devices to its upstream, before a change. A rollout's
// health check uses it as the baseline: see rollout.HealthCheck. The zero Flow imposes no requirements.
//
// Its JSON is stored as a rollout's baseline, so the keys must not change.
type Flow struct {
	Clients         map[string]int64 `json:"clients,omitempty"` // connected MQTT clients, by the port of their listener
	HasKafkaClients bool             `json:"kafka_clients,omitempty"`
	IdleSources     []string         `json:"idle_sources,omitempty"` // URLs of the external brokers that were not connected
	HasSources      bool             `json:"has_sources,omitempty"`  // at least one was connected
	Rejected        []string         `json:"rejected,omitempty"`     // clients and topics whose messages or subscriptions were rejected
	Traffic         Traffic          `json:"traffic,omitzero"`
	ChangesACL      bool             `json:"changes_acl,omitempty"` // if false, ACL denials are not blamed on the change
	Limited         bool             `json:"limited,omitempty"`     // a limit kept devices from connecting

	Uplinks       int      `json:"uplinks,omitempty"`      // gateways that were connected to the upstream
	Stuck         []string `json:"stuck,omitempty"`        // partitions that were not drained although Uplinks is not 0
	DeadLetters   int64    `json:"dead_letters,omitempty"` // records in the dead-letter queues; -1 if they were growing
	ReadsCommands bool     `json:"commands,omitempty"`
}

// Watching is the result of a health check that has found nothing wrong, but has not yet observed the site
// for long enough.
const Watching = "the health check is still watching the traffic"

// Traffic describes how regularly records have been arriving.
type Traffic struct {
	Stored  Cadence `json:"stored,omitempty"`  // in any stream
	Drained Cadence `json:"drained,omitempty"` // in the streams that go upstream
}

// Cadence describes how regularly records arrive.
type Cadence int

// The cadences, in ascending order.
const (
	Silent   Cadence = iota
	Sporadic         // some arrived in the last few minutes, but more may not follow
	Steady           // the next one is due within a minute or two
)

// Counts returns two sums of the high watermarks that this gateway knows: over all streams that clients write
// to, and over those among them that are sent upstream.
func (d *Document) Counts() (stored, drained int64) {
	for s, p := range d.Partitions() {
		if s.IsClientStream() {
			stored += p.HighWatermark
			if !s.SiteOnly {
				drained += p.HighWatermark
			}
		}
	}
	return stored, drained
}

// IsClientStream reports whether the stream is written by devices and other local clients rather than by the
// gateways themselves.
func (s *Stream) IsClientStream() bool {
	return !metadata.IsReserved(s.Name) && !metadata.IsDownlink(s.Name)
}
