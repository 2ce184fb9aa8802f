package api

import (
	"iter"
	"time"

	"cistern/agent/config/configdata"
	"cistern/bridge/problem"
	"cistern/bridge/status"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
)

// Document is the state of one gateway at one moment. Its JSON is an interface
// for scripts: fields are added, never renamed.
type Document struct {
	Summary Summary         `json:"summary"` // of this gateway's warnings alone; fleet.View has that of the site
	Gateway Gateway         `json:"gateway"`
	Health  []ActiveWarning `json:"health"` // worst first; empty when all is well
	Storage Storage         `json:"storage"`
	Streams []Stream        `json:"streams"`
	Uplink  status.Uplink   `json:"uplink"`
	MQTT    MQTT            `json:"mqtt"`
	Kafka   *Kafka          `json:"kafka,omitempty"` // nil without a listener for Kafka clients
	Sources []Source        `json:"sources"`
	Traffic Traffic         `json:"traffic,omitzero"`
	Process Process         `json:"process"`
	Board   *Board          `json:"board,omitempty"` // nil until the first inspection
	Site    *Site           `json:"site,omitempty"`  // nil for a gateway on its own

	Downlink   *status.Downlink `json:"downlink,omitempty"`    // nil without [downlink]
	SiteConfig *SettingsState   `json:"site_config,omitempty"` // nil if the site has no settings of its own
	DLQ        *DLQ             `json:"dlq,omitempty"`         // nil if the quarantine is empty

	Unproven status.InDoubtList `json:"possible_duplicates,omitzero"` // records that may have arrived twice, or after newer ones

	Restamped status.RestampedCounts `json:"timestamps_replaced,omitzero"` // records that have lost their timestamps upstream

	LastReports []*Report `json:"last_reports,omitempty"` // of the gateways that are dead or have left, if this one has them

	Violations []invariant.Violations `json:"assertions_failed,omitempty"` // since the start of the process
	Incidents  []incident.Incident    `json:"incidents,omitempty"`         // since the start of the process
	AuditError string                 `json:"audit_error,omitempty"`       // why the audit log is incomplete
	OpenError  string                 `json:"open_error,omitempty"`        // why a standalone gateway can't open a partition; a site has Site.ReplicaError
}

// Summary is the verdict: the worst problem, and what it means for messages.
type Summary struct {
	Text     string   `json:"text"`               // such as "gateway-3 is down. Nothing is lost."
	Severity Severity `json:"severity,omitempty"` // Warn or Failing; "" if Healthy
	Healthy  bool     `json:"healthy"`            // the operator has nothing to do
}

// Gateway identifies the gateway that made the Document.
type Gateway struct {
	Name          string    `json:"name"`
	Site          string    `json:"site"`
	ID            string    `json:"id"` // see Report.ID
	Version       string    `json:"version"`
	Data          string    `json:"data"`
	Started       time.Time `json:"started"`
	UptimeSeconds float64   `json:"uptime_seconds"`
	Clock         string    `json:"clock"`     // synced, kept (by a battery or a host), unsynced or unset
	TimeZone      string    `json:"time_zone"` // such as "Europe/Berlin, UTC+01:00"
}

// Stream is one stream and its partitions.
type Stream struct {
	Name         string      `json:"name"`
	Origin       string      `json:"origin,omitempty"` // its name at the gateway's former site; "" for a stream that is in use
	Lane         string      `json:"lane"`
	SiteOnly     bool        `json:"site_only,omitempty"`   // its records never go to the centre
	Dropped      int64       `json:"records_dropped"`       // by retention, before they were drained
	Lost         int64       `json:"records_lost"`          // by flash before they were drained; no other gateway has them
	DeadLettered int64       `json:"records_dead_lettered"` // refused by the centre, in all time
	InDLQ        int64       `json:"records_in_dlq"`        // in this gateway's quarantine now
	Backlog      Backlog     `json:"backlog"`
	Parked       *Parked     `json:"parked,omitempty"` // nil for a gateway on its own
	Partitions   []Partition `json:"partitions"`
}

// Partition is the state of one partition.
type Partition struct {
	Partition      int32   `json:"partition"`
	StartOffset    int64   `json:"start_offset"`
	HighWatermark  int64   `json:"high_watermark"`
	EndOffset      int64   `json:"end_offset"`
	Dropped        int64   `json:"records_dropped"`
	NewlyDropped   int64   `json:"records_newly_dropped,omitempty"` // since `cistern dismiss`
	DroppedSeconds float64 `json:"dropped_seconds"`                 // running time of the gateway since the last drop, over restarts
	Lost           int64   `json:"records_lost"`
	LostUnknown    int64   `json:"lost_unknown_bytes,omitempty"` // size of a lost journal end, which may have had more records
	InDLQ          int64   `json:"records_in_dlq"`               // in this gateway's quarantine now
	Backlog        Backlog `json:"backlog"`
	status.PartitionDrain
	Replication

	// Set by Document.Complete.
	StateText   string   `json:"state"`                  // in one or two words, for people
	SecondsLeft *float64 `json:"seconds_left,omitempty"` // until the backlog is drained, at the present rate; nil if that is unknown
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

// Drains reports whether this gateway drains the partition. The cursor alone does not show
// it: a gateway keeps its cursor after another one has taken the drain over.
func (d *Document) Drains(p *Partition) bool {
	return p.Cursor >= 0 && (d.Site == nil || p.Drainer == d.Gateway.Name)
}

// Backlog counts the records that are confirmed and not drained.
type Backlog struct {
	Records       int64   `json:"records"`
	Bytes         int64   `json:"bytes"`          // estimated from the partition's mean record size
	OldestSeconds float64 `json:"oldest_seconds"` // age of the first batch by its own timestamp; -1: no batch
}

// Add adds o to b.
func (b *Backlog) Add(o Backlog) {
	b.Records += o.Records
	b.Bytes += o.Bytes
	b.OldestSeconds = max(b.OldestSeconds, o.OldestSeconds)
}

// MQTT describes the MQTT server for devices. Counters begin at the start of the process.
type MQTT struct {
	Listeners []Listener `json:"listeners"`
	Clients   int64      `json:"clients"`
	Received  int64      `json:"messages_received"`
	Acked     int64      `json:"messages_acked"`
	Rejected  int64      `json:"messages_rejected"`  // for good, since they can't be stored
	Lost      int64      `json:"messages_qos0_lost"` // QoS 0 messages that could not be stored at that moment

	ReceivedPerSecond float64 `json:"received_per_second"` // from devices and external brokers, in the last 30 seconds

	RejectedStored   int64             `json:"rejected_stored"` // messages in this gateway's stream cistern.rejected
	ConnectsRejected int64             `json:"connects_rejected"`
	Problems         []problem.Problem `json:"problems,omitempty"` // devices and messages that are refused now, with the reason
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

// Source is an external MQTT broker from which the gateway reads.
type Source struct {
	status.MQTTSource
	Reader string `json:"reader,omitempty"` // the gateway of the site that reads it
}

// Process has the resources that the gateway's process uses.
type Process struct {
	PID            int     `json:"pid"`
	RSSBytes       int64   `json:"rss_bytes"`       // includes pages of the binary, which the kernel can evict
	AnonymousBytes int64   `json:"anonymous_bytes"` // the part of RSSBytes that no file backs: heap and stacks
	HeapBytes      int64   `json:"heap_bytes"`
	Goroutines     int     `json:"goroutines"`
	CPUSeconds     float64 `json:"cpu_seconds"`
}

// BacklogTotal returns the sum over all streams.
func (d *Document) BacklogTotal() Backlog {
	total := Backlog{OldestSeconds: -1}
	for _, s := range d.Streams {
		total.Add(s.Backlog)
	}
	return total
}

// SettingsState is the part of a status about the site's settings.
type SettingsState struct {
	Revision   int64                 `json:"revision"`            // in effect on this gateway; 0 for none
	RollingOut bool                  `json:"rolling_out"`         // it is not confirmed yet
	Inherited  bool                  `json:"inherited,omitempty"` // it is from before the site, and the other gateways lack it
	Ignored    []string              `json:"ignored,omitempty"`   // options in it that this version does not know
	Rejected   *configdata.Rejection `json:"rejected,omitempty"`
	Changes    []configdata.Outcome  `json:"changes,omitempty"` // the last one through the centre that came on trial, and a later one that was refused
}
