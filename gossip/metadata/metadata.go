// Package metadata defines the metadata of a site: its gateways, streams and partitions, and the changes to
// them. It contains only plain values and does no I/O, so the journal, the bridge and the agent can use it
// without depending on the quorum.
//
// Records are stored in streams, which have partitions. A stream is drained to a Kafka topic.
package metadata

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Limits that apply to every site.
const (
	MaxStreamNameBytes = 200  // in bytes; Kafka allows 249 for a topic name
	MaxPointerBytes    = 200  // of StreamConfig.Time
	MaxPartitions      = 1024 // per stream
	MaxStreams         = 1024 // per site
	DefaultLane        = "normal"
	DefaultStream      = "mqtt"
	MaxBatchBytes      = 1_000_000 // one batch on disk; by default Kafka rejects more than 1,048,588
	// MaxClientBatchBytes is the maximum size of a batch from a Kafka client. It is franz-go's default, which
	// Kafka accepts.
	MaxClientBatchBytes = 1_000_012
	// MaxLargeBatchBytes is the maximum size of any batch. A batch larger than MaxClientBatchBytes holds a
	// single record, such as an image, and is created only while its stream is not drained.
	MaxLargeBatchBytes = 3 << 20
)

// Lanes lists the retention priority classes, highest first. Each lane has its own journal. When the disk is
// full, records in the last lane are deleted first.
var Lanes = []string{AlarmLane, DefaultLane, "bulk"}

// AlarmLane is the lane with the highest priority.
const AlarmLane = "alarm"

// PartitionID identifies one partition of one stream.
type PartitionID struct {
	Stream    string `json:"stream" msgpack:"stream"`
	Partition int32  `json:"partition" msgpack:"partition"`
}

// String returns "stream/partition", the form used in logs and on the command line.
func (p PartitionID) String() string { return fmt.Sprintf("%s/%d", p.Stream, p.Partition) }

// Compare orders partitions by stream name and then by number, for use with [slices.SortFunc].
func (p PartitionID) Compare(o PartitionID) int {
	return cmp.Or(cmp.Compare(p.Stream, o.Stream), cmp.Compare(p.Partition, o.Partition))
}

// Acks is the number of replicas that must have a record on disk before it is acknowledged. With only one
// gateway, AcksLeader and AcksAll are equivalent.
type Acks int8

const (
	AcksAll    Acks = -1 // all in-sync replicas
	AcksNone   Acks = 0  // none: acknowledged on receipt
	AcksLeader Acks = 1  // the leader
)

// Stronger returns a or o, whichever waits for more replicas.
func (a Acks) Stronger(o Acks) Acks {
	if a == AcksNone || o == AcksAll {
		return o
	}
	return a
}

// WhenFull selects which records are dropped when the disk is full.
type WhenFull uint8

const (
	Reject     WhenFull = iota // drop nothing and reject new records
	DropOldest                 // drop the oldest records and count them
)

// String returns the value as written in the configuration.
func (w WhenFull) String() string {
	if w == DropOldest {
		return "drop_oldest"
	}
	return "reject"
}

// Codec is a Kafka compression codec, numbered as in a batch's attributes.
type Codec uint8

const (
	CodecNone   Codec = 0
	CodecGzip   Codec = 1 // the only codec that every Kafka client reads without an extra library
	CodecSnappy Codec = 2
	CodecLZ4    Codec = 3
	CodecZstd   Codec = 4
)

// String returns the value as written in the configuration.
func (c Codec) String() string {
	if int(c) < len(codecNames) {
		return codecNames[c]
	}
	return fmt.Sprintf("codec %d", uint8(c))
}

var codecNames = [...]string{"none", "gzip", "snappy", "lz4", "zstd"}

// WindowAuto is a commit window that the store tunes automatically.
const WindowAuto time.Duration = -1

// StreamConfig is the configuration of a stream.
type StreamConfig struct {
	Name       string `toml:"name" msgpack:"name"`
	Partitions int32  `toml:"partitions" msgpack:"partitions"`
	Lane       string `toml:"lane" msgpack:"lane"` // one of Lanes
	Acks       Acks   `toml:"acks" msgpack:"acks"`
	Codec      Codec  `toml:"codec" msgpack:"codec"`

	// Topic is the template for the stream's Kafka topic, or "" for that of the uplink.
	Topic string `toml:"topic" msgpack:"topic,omitempty"`

	// Time is the JSON pointer at which a payload has the timestamp for Kafka, or "" to use the time of arrival.
	Time string `toml:"time" msgpack:"time,omitempty"`

	// FromClient means that a Kafka client created the stream, so it is kept although no config declares it.
	// It never changes.
	FromClient bool `msgpack:"from_client,omitempty"`

	// FirstTarget is the value of FirstTarget(site, Partitions) when the stream was created. It never
	// changes, so that a key's records stay in the same upstream partition.
	FirstTarget int64 `msgpack:"first_target,omitempty"`

	// CommitWindow is the group commit delay. A longer window increases latency and reduces flash wear,
	// without affecting durability. With 0, a commit starts as soon as the disk is idle. With WindowAuto,
	// the delay depends on the daily write budget and on who waits for the records; see package ingest.
	CommitWindow time.Duration `toml:"commit_window" msgpack:"commit_window"`

	// SiteOnly means that the records are never sent upstream (drain = false). Retention then does not wait
	// for the drain.
	SiteOnly Inverted `toml:"drain" msgpack:"site_only,omitempty"`

	// Retention limits; 0 means unlimited. Undrained records are kept beyond these limits unless
	// DropUndrained is set, although with DropOldest they may still be dropped when the disk is full.
	RetentionTime  time.Duration `toml:"retention" msgpack:"retention_time"`
	RetentionBytes int64         `toml:"retention_bytes" msgpack:"retention_bytes"`
	DropUndrained  bool          `toml:"drop_undrained" msgpack:"drop_undrained"`
	WhenFull       WhenFull      `toml:"when_full" msgpack:"when_full"`

	// Replication, for sites with several gateways. If Replicas is 0, it defaults to DefaultReplicas, capped
	// at the number of gateways. MinInsync is the number of gateways that must have a record on disk before
	// it is acknowledged, and defaults to DefaultMinInsync.
	Replicas  int `toml:"replicas" msgpack:"replicas"`
	MinInsync int `toml:"min_insync" msgpack:"min_insync"`
}

// Inverted is a bool whose config option has the opposite meaning, so that the zero value corresponds to the
// option's default of true.
type Inverted bool

// Drains reports whether the stream's records are sent upstream. Tables and streams with drain = false stay
// on the site.
func (c StreamConfig) Drains() bool { return !bool(c.SiteOnly) && !IsTable(c.Name) }

// NeedsDeclaration reports whether the stream is retired when no config declares it.
func (c StreamConfig) NeedsDeclaration() bool {
	return !c.FromClient && !IsReserved(c.Name) && !IsDownlink(c.Name)
}

// Replacing returns c with those fields of old that have no option, and were set when the stream was created.
func (c StreamConfig) Replacing(old StreamConfig) StreamConfig {
	c.FirstTarget = old.FirstTarget
	c.FromClient = old.FromClient
	return c
}

// Safest returns c with whichever retention of c and o keeps records longer, and with the stronger acks.
func (c StreamConfig) Safest(o StreamConfig) StreamConfig {
	c.Acks = c.Acks.Stronger(o.Acks)
	c.SiteOnly = c.SiteOnly && o.SiteOnly
	return c.WithLongerRetention(o)
}

// WithLongerRetention returns c with those retention options of c and o that keep records longer.
func (c StreamConfig) WithLongerRetention(o StreamConfig) StreamConfig {
	c.DropUndrained = c.DropUndrained && o.DropUndrained
	c.WhenFull = min(c.WhenFull, o.WhenFull)
	c.RetentionTime = higherLimit(c.RetentionTime, o.RetentionTime)
	c.RetentionBytes = higherLimit(c.RetentionBytes, o.RetentionBytes)
	return c
}

// higherLimit returns the higher of two limits. 0 means no limit.
func higherLimit[T ~int64](a, b T) T {
	if a == 0 || b == 0 {
		return 0
	}
	return max(a, b)
}

// DefaultReplicas returns the number of replicas used when StreamConfig.Replicas is unset: 5 on a site with
// five or more gateways, and 3 otherwise. This lets records survive as many failures as the quorum does.
func DefaultReplicas(gateways int) int {
	if gateways >= MaxVoters {
		return MaxReplicas
	}
	return 3
}

// DefaultMinInsync returns 3 for five or more replicas, 2 for three or four, and 1 otherwise. This leaves a
// complete replica after one of three gateways fails, or two of five.
func DefaultMinInsync(replicas int) int {
	switch {
	case replicas >= 5:
		return 3
	case replicas >= 3:
		return 2
	}
	return 1
}

// DefaultStreamConfig returns the configuration of a stream with all defaults.
func DefaultStreamConfig(name string) StreamConfig {
	return StreamConfig{
		Name:          name,
		Partitions:    1,
		Lane:          DefaultLane,
		Acks:          AcksAll,
		Codec:         CodecGzip,
		CommitWindow:  WindowAuto,
		RetentionTime: 7 * 24 * time.Hour,
	}
}

// Validate returns an error that describes the first invalid field, if any.
func (c StreamConfig) Validate() error {
	if err := ValidateStreamName(c.Name); err != nil {
		return err
	}
	maxMinInsync := MaxReplicas
	if c.Replicas > 0 {
		maxMinInsync = min(c.Replicas, MaxReplicas)
	}
	switch {
	case c.Partitions < 1 || c.Partitions > MaxPartitions:
		return fmt.Errorf("stream %q: partitions is %d; must be 1 to %d", c.Name, c.Partitions, MaxPartitions)
	case !slices.Contains(Lanes, c.Lane):
		return fmt.Errorf("stream %q: lane is %q; must be one of %s", c.Name, c.Lane, strings.Join(Lanes, ", "))
	case len(c.Topic) > MaxStreamNameBytes:
		return fmt.Errorf("stream %q: topic has %d bytes; at most %d are allowed", c.Name, len(c.Topic), MaxStreamNameBytes)
	case len(c.Time) > MaxPointerBytes:
		return fmt.Errorf("stream %q: time has %d bytes; at most %d are allowed", c.Name, len(c.Time), MaxPointerBytes)
	case c.FirstTarget < 0:
		return fmt.Errorf("stream %q: first target is %d; it can't be negative", c.Name, c.FirstTarget)
	case c.Codec > CodecZstd:
		return fmt.Errorf("stream %q: codec is %s; must be one of none, gzip, snappy, lz4, zstd", c.Name, c.Codec)
	case c.CommitWindow != WindowAuto && (c.CommitWindow < 0 || c.CommitWindow > time.Minute):
		return fmt.Errorf("stream %q: commit_window is %s; must be auto or 0s to 1m", c.Name, c.CommitWindow)
	case c.RetentionTime < 0:
		return fmt.Errorf("stream %q: retention is %s; it can't be negative", c.Name, c.RetentionTime)
	case c.RetentionBytes < 0:
		return fmt.Errorf("stream %q: retention_bytes is %d; it can't be negative", c.Name, c.RetentionBytes)
	case c.Replicas < 0 || c.Replicas > MaxReplicas:
		return fmt.Errorf("stream %q: replicas is %d; must be 0 (the site's default) to %d", c.Name, c.Replicas, MaxReplicas)
	case c.MinInsync < 0 || c.MinInsync > maxMinInsync:
		return fmt.Errorf("stream %q: min_insync is %d; must be 0 (the default) to the number of replicas", c.Name, c.MinInsync)
	}
	return nil
}

// ValidateStreamName returns an error unless name is a legal Kafka topic name within the length limit. It
// accepts reserved names, so also check IsReserved for names that come from users.
func ValidateStreamName(name string) error {
	limit := MaxStreamNameBytes
	if IsReserved(name) {
		limit += reservedExtraBytes
	}
	onlyDots := name == "." || name == ".."
	if name == "" || onlyDots || len(name) > limit {
		return fmt.Errorf("stream name %q: needs 1 to %d characters, and the names . and .. are taken", name, limit)
	}
	for _, r := range name {
		if !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-", r) {
			return fmt.Errorf("stream name %q: %q is not allowed, only A-Z a-z 0-9 . _ - are", name, r)
		}
	}
	return nil
}
