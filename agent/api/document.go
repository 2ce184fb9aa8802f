package api

import (
	"iter"
	"time"

	"cistern/agent/config/configdata"
	"cistern/bridge/problem"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
	"cistern/gossip/sitestatus"
	"cistern/segstore/storestatus"
)

// Document is a snapshot of one gateway's state. Scripts depend on its JSON, so fields may be added but never
// renamed.
type Document struct {
	Summary Summary         `json:"summary"` // covers only this gateway's warnings; see fleet.View for the site
	Gateway Gateway         `json:"gateway"`
	Health  []ActiveWarning `json:"health"` // most severe first; empty if there are no warnings
	Storage Storage         `json:"storage"`
	Streams []Stream        `json:"streams"`
	Uplink  status.Uplink   `json:"uplink"`
	MQTT    MQTT            `json:"mqtt"`
	Kafka   *Kafka          `json:"kafka,omitempty"` // nil without a listener for Kafka clients
	Bridges []Bridge        `json:"bridges"`
	Traffic Traffic         `json:"traffic,omitzero"`
	Process Process         `json:"process"`
	Board   *Board          `json:"board,omitempty"` // nil until the first inspection
	Site    *Site           `json:"site,omitempty"`  // nil for a standalone gateway

	Downlink   *status.Downlink `json:"downlink,omitempty"`    // nil without [downlink]
	SiteConfig *SiteConfigState `json:"site_config,omitempty"` // nil if there is no site config
	DLQ        *DLQ             `json:"dlq,omitempty"`         // nil if the dead-letter queue is empty
	Rejected   *Rejected        `json:"rejected,omitempty"`    // nil if the site keeps no rejected messages

	PossibleDuplicates status.InDoubtList `json:"possible_duplicates,omitzero"` // records that may have arrived twice, or after newer ones

	Restamped status.RestampedCounts `json:"timestamps_replaced,omitzero"` // records whose timestamps were replaced, or could not be corrected

	IgnoredTimes []status.IgnoredTimes `json:"device_times_ignored,omitempty"` // records of the last day that have kept their time of arrival

	Delivery Delivery `json:"-"` // only for the Report

	LastReports []*Report `json:"last_reports,omitempty"` // from gateways that are dead or have left, if known here

	Violations []invariant.Violations `json:"assertions_failed,omitempty"` // since the process started
	Incidents  []incident.Incident    `json:"incidents,omitempty"`         // since the process started
	AuditError string                 `json:"audit_error,omitempty"`       // why the audit log is incomplete
	OpenError  string                 `json:"open_error,omitempty"`        // why a standalone gateway can't open a partition; in a site, see Site.ReplicaError
}

// Summary is the health summary: the most severe problem, and what it means for messages.
type Summary struct {
	Text     string   `json:"text"`               // the headline, followed by the safety statement
	Headline string   `json:"headline"`           // what is wrong, such as "gateway-3 is down."
	Safety   string   `json:"safety"`             // what that means for messages, such as "Nothing is lost."
	Severity Severity `json:"severity,omitempty"` // Warn or Failing; "" if Healthy
	Healthy  bool     `json:"healthy"`            // no operator action is needed
}

// Gateway identifies the gateway that produced the Document.
type Gateway struct {
	Name          string    `json:"name"`
	Site          string    `json:"site"`
	ID            string    `json:"id"` // see Report.ID
	Version       string    `json:"version"`
	Data          string    `json:"data"`
	Started       time.Time `json:"started"`
	UptimeSeconds float64   `json:"uptime_seconds"`
	Clock         string    `json:"clock"`            // synced, kept (by a battery or a host), unsynced or unset
	TimeZone      string    `json:"time_zone"`        // such as "Europe/Berlin, UTC+01:00"
	WebUI         string    `json:"web_ui,omitempty"` // its URL on the gateway's own host; "" if it is off

	SiteKey      string   `json:"site_key,omitempty"`      // see Report.SiteKey
	PreviousKeys []string `json:"previous_keys,omitempty"` // see Report.PreviousKeys
}

// Stream is one stream and its partitions.
type Stream struct {
	Name         string      `json:"name"`
	Origin       string      `json:"origin,omitempty"` // its name in the gateway's previous site; "" for an active stream
	Lane         string      `json:"lane"`
	SiteOnly     bool        `json:"site_only,omitempty"`   // its records are never sent upstream
	Undeclared   bool        `json:"undeclared,omitempty"`  // no config has it, so it is retired once it is drained
	Internal     bool        `json:"internal,omitempty"`    // a stream of a [downlink] that allows no commands for devices; it counts as no backlog
	Dropped      int64       `json:"records_dropped"`       // deleted by retention before they were drained
	Lost         int64       `json:"records_lost"`          // lost by the disk before they were drained, with no copy on another gateway
	DeadLettered int64       `json:"records_dead_lettered"` // total ever rejected by the upstream
	InDLQ        int64       `json:"records_in_dlq"`        // currently in the dead-letter queue
	Backlog      Backlog     `json:"backlog"`
	Unacked      *Unacked    `json:"unacked,omitempty"` // nil for a standalone gateway
	Partitions   []Partition `json:"partitions"`
}

// Partition is the state of one partition.
type Partition struct {
	Partition      int32   `json:"partition"`
	StartOffset    int64   `json:"start_offset"`
	HighWatermark  int64   `json:"high_watermark"`
	EndOffset      int64   `json:"end_offset"`
	MaybeAcked     int64   `json:"records_maybe_acked,omitempty"` // above the local high watermark, but possibly acknowledged; Backlog includes the undrained ones
	Dropped        int64   `json:"records_dropped"`
	NewlyDropped   int64   `json:"records_newly_dropped,omitempty"` // since `cistern dismiss`
	DroppedSeconds float64 `json:"dropped_seconds"`                 // gateway uptime since the last drop, summed across restarts
	Lost           int64   `json:"records_lost"`
	LostUnknown    int64   `json:"lost_unknown_bytes,omitempty"` // size of a lost journal tail, which may have held more records
	InDLQ          int64   `json:"records_in_dlq"`               // currently in the dead-letter queue
	Backlog        Backlog `json:"backlog"`
	status.PartitionDrain
	Replication

	// Set by Document.Complete.
	StateText   string   `json:"state"`                  // one or two words, for display
	SecondsLeft *float64 `json:"seconds_left,omitempty"` // time to drain the backlog at the current rate; nil if unknown
}

// Partitions yields each partition with its stream.
func (d *Document) Partitions() iter.Seq2[*Stream, *Partition] {
	return func(yield func(*Stream, *Partition) bool) {
		for i := range d.Streams {
			s := &d.Streams[i]
			for j := range s.Partitions {
				if !yield(s, &s.Partitions[j]) {
					return
				}
			}
		}
	}
}

// ID returns the name of one of the stream's partitions.
func (s *Stream) ID(p *Partition) metadata.PartitionID {
	return metadata.PartitionID{Stream: s.Name, Partition: p.Partition}
}

// Drains reports whether this gateway drains the partition. Having a cursor is not enough, because a gateway
// keeps its cursor after another one takes over the drain.
func (d *Document) Drains(p *Partition) bool {
	return p.Cursor >= 0 && (d.Site == nil || p.Drainer == d.Gateway.Name)
}

// Backlog counts the records that are acknowledged but not yet drained.
type Backlog struct {
	Records       int64   `json:"records"`
	Bytes         int64   `json:"bytes"`               // estimated from the partition's mean record size
	OldestSeconds float64 `json:"oldest_seconds"`      // age of the first batch, or a lower bound if its time is unknown; -1 if there is none
	AtMost        bool    `json:"at_most,omitempty"`   // upper bounds: after a crash or failover, some of the records may be upstream already, or unacknowledged
	Lingering     int64   `json:"lingering,omitempty"` // how many of the records are on their way, and merely wait for uplink.linger
}

// Shown returns b without the records that merely linger, for people and for reports.
func (b Backlog) Shown() Backlog {
	if b.Lingering > 0 && b.Lingering == b.Records {
		return Backlog{OldestSeconds: -1}
	}
	b.Records -= b.Lingering
	b.Lingering = 0
	return b
}

// Count returns the number of records for display: "1,010", or "≤1,010" if it is a bound.
func (b Backlog) Count() string {
	if b.AtMost {
		return "≤" + human.Count(b.Records)
	}
	return human.Count(b.Records)
}

// Text is like Count, but for a sentence: "1,010 records", or "up to 1,010 records".
func (b Backlog) Text() string {
	if b.AtMost {
		return "up to " + human.Plural(b.Records, "record")
	}
	return human.Plural(b.Records, "record")
}

// Add adds o to b.
func (b *Backlog) Add(o Backlog) {
	b.Records += o.Records
	b.Lingering += o.Lingering
	b.Bytes += o.Bytes
	b.AtMost = b.AtMost || o.AtMost
	b.OldestSeconds = max(b.OldestSeconds, o.OldestSeconds)
}

// MQTT describes the MQTT server for devices. Its counters reset when the process starts.
type MQTT struct {
	Listeners []Listener `json:"listeners"`
	Clients   int64      `json:"clients"`
	Received  int64      `json:"messages_received"`
	Acked     int64      `json:"messages_acked"`
	Rejected  int64      `json:"messages_rejected"`  // permanently, because they can't be stored
	Lost      int64      `json:"messages_qos0_lost"` // QoS 0 messages that could not be stored at that moment

	DevicesOffline int64 `json:"devices_offline,omitempty"` // in the whole site: the devices that DevicesOffline warns about

	ReceivedPerSecond float64 `json:"received_per_second"` // from devices and bridges, in the last 30 seconds

	RejectedStored   int64             `json:"rejected_stored"` // messages in the stream cistern.rejected
	ConnectsRejected int64             `json:"connects_rejected"`
	Problems         []problem.Problem `json:"problems,omitempty"` // devices and messages that are currently rejected, with the reasons
}

// Addresses returns the addresses of the listeners.
func (m *MQTT) Addresses() (all []string) {
	for _, l := range m.Listeners {
		all = append(all, l.Address)
	}
	return all
}

// Kafka describes the server for Kafka clients.
type Kafka struct {
	Address string `json:"address"`
	Clients int    `json:"clients"` // connections
}

// Listener is an address to which devices connect.
type Listener struct {
	Address   string `json:"address"`
	Anonymous bool   `json:"anonymous"`
	Clients   int64  `json:"clients,omitempty"` // connected
}

// Bridge is the status of a [[bridge]]. Only the gateway that runs it has Error, Inbound and Outbound.
type Bridge struct {
	Name      string                 `json:"name"`
	URL       string                 `json:"url"`
	Gateway   string                 `json:"gateway,omitempty"` // the gateway of the site that runs it
	Connected bool                   `json:"connected"`
	Error     string                 `json:"error,omitempty"` // why it is not connected, or can't store messages
	Inbound   *status.BridgeInbound  `json:"inbound,omitempty"`
	Outbound  *status.BridgeOutbound `json:"outbound,omitempty"`
}

// IsHere reports whether the status comes from the gateway that runs the bridge.
func (b *Bridge) IsHere() bool { return b.Inbound != nil || b.Outbound != nil }

// Process describes the resource usage of the gateway's process.
type Process struct {
	PID            int     `json:"pid"`
	RSSBytes       int64   `json:"rss_bytes"`       // includes pages of the binary, which the kernel can evict
	AnonymousBytes int64   `json:"anonymous_bytes"` // the part of RSSBytes that is not file-backed: heap and stacks
	HeapBytes      int64   `json:"heap_bytes"`
	Goroutines     int     `json:"goroutines"`
	CPUSeconds     float64 `json:"cpu_seconds"`
}

// Received returns the number of messages from devices and bridges since the process started.
func (d *Document) Received() int64 {
	received := d.MQTT.Received
	for _, b := range d.Bridges {
		if b.Inbound != nil {
			received += b.Inbound.Received
		}
	}
	return received
}

// BacklogTotal returns the sum over all streams.
func (d *Document) BacklogTotal() Backlog {
	total := Backlog{OldestSeconds: -1}
	for _, s := range d.Streams {
		total.Add(s.Backlog)
	}
	return total
}

// SiteConfigState is the state of the site config on a gateway.
type SiteConfigState struct {
	Revision   int64                 `json:"revision"`            // in effect on this gateway; 0 for none
	RollingOut bool                  `json:"rolling_out"`         // the revision is not committed yet
	Inherited  bool                  `json:"inherited,omitempty"` // the revision predates the site, and the other gateways lack it
	Ignored    []string              `json:"ignored,omitempty"`   // options that this version does not know
	Rejected   *configdata.Rejection `json:"rejected,omitempty"`
	Changes    []configdata.Outcome  `json:"changes,omitempty"` // the latest changes to the site config, oldest first

	UserChanges []configdata.Outcome `json:"user_changes,omitempty"` // the latest changes to users that came through Kafka, oldest first
}

// These parts of a Document come from the engines.
type (
	StoreStats   = storestatus.StoreStats
	Loss         = storestatus.Loss
	ReplicaStats = storestatus.ReplicaStats
	MissingRange = storestatus.MissingRange
	Quorum       = sitestatus.Quorum
	VirtualIP    = sitestatus.VirtualIP
	Meta         = sitestatus.Meta
)
