package api

import (
	"cistern/gossip/metadata"
)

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
