// Package metadata defines the metadata of a site: its gateways, streams and
// partitions, and the changes to them. It has plain values and no I/O. So the journal,
// the bridge and the agent can use it without depending on the quorum.
//
// In this project, a topic is always an MQTT topic. Records are stored in streams,
// which have partitions. In the centre, a stream is a Kafka topic.
package metadata

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Limits that hold for every site.
const (
	StreamNameMax = 200  // bytes; a Kafka topic name may have 249
	PartitionsMax = 1024 // partitions of one stream
	StreamsMax    = 1024 // streams of one site
	DefaultLane   = "normal"
	DefaultStream = "mqtt"
	BatchBytesMax = 1_000_000 // one batch on flash; Kafka refuses more than 1,048,588 by default
	// ClientBatchBytesMax is the size of the largest batch of a Kafka client. It is franz-go's default, which Kafka accepts.
	ClientBatchBytesMax = 1_000_012
	// LargeBatchBytesMax is the size of the largest batch of all. A batch above ClientBatchBytesMax has one record, such as
	// a picture. It is only made while its stream does not drain.
	LargeBatchBytesMax = 3 << 20
	CommitBytesDefault = 256 << 10
	CommitBytesMax     = 1 << 20
)

// Lanes are the retention priorities, the highest first. Each lane has its own
// journal. When the flash is full, records of the last lane are deleted first.
var Lanes = []string{"alarm", DefaultLane, "bulk"}

// PartitionID names one partition of one stream.
type PartitionID struct {
	Stream    string
	Partition int32
}

// String returns "stream/partition", as logs and the command line show it.
func (p PartitionID) String() string { return fmt.Sprintf("%s/%d", p.Stream, p.Partition) }

// Compare orders partitions by stream and number. It is an argument for [slices.SortFunc].
func (p PartitionID) Compare(o PartitionID) int {
	return cmp.Or(cmp.Compare(p.Stream, o.Stream), cmp.Compare(p.Partition, o.Partition))
}

// Acks is the number of replicas that must have a record on flash before it is
// confirmed. On a site with one gateway, AcksLeader and AcksAll are the same.
type Acks int8

const (
	AcksAll    Acks = -1 // all in-sync replicas
	AcksNone   Acks = 0  // none: confirmed when received
	AcksLeader Acks = 1  // the leader
)

// Stronger returns a or o, whichever waits for more replicas.
func (a Acks) Stronger(o Acks) Acks {
	if a == AcksNone || o == AcksAll {
		return o
	}
	return a
}

// WhenFull selects the records that are dropped when the flash is full.
type WhenFull uint8

const (
	Refuse     WhenFull = iota // none: new records are refused
	DropOldest                 // the oldest ones; they are counted
)

// String returns the word the configuration uses.
func (w WhenFull) String() string {
	if w == DropOldest {
		return "drop_oldest"
	}
	return "refuse"
}

// Partitioner selects the partition for a record; see StreamState.PartitionsAt.
type Partitioner uint8

const (
	PartitionByKey     Partitioner = iota // by key, with the same result on every gateway
	PartitionByGateway                    // a partition that the receiving gateway leads
)

// Codec is a Kafka compression codec, numbered as in a batch's attributes.
type Codec uint8

const (
	CodecNone   Codec = 0
	CodecGzip   Codec = 1 // the only one that every Kafka client reads without a further library
	CodecSnappy Codec = 2
	CodecLZ4    Codec = 3
	CodecZstd   Codec = 4
)

// String returns the word the configuration uses.
func (c Codec) String() string {
	if int(c) < len(codecNames) {
		return codecNames[c]
	}
	return fmt.Sprintf("codec %d", uint8(c))
}

var codecNames = [...]string{"none", "gzip", "snappy", "lz4", "zstd"}

// WindowAuto is a commit window that the store adapts by itself.
const WindowAuto time.Duration = -1

// StreamConfig is the configuration of a stream.
type StreamConfig struct {
	Name       string `toml:"name"`
	Partitions int32  `toml:"partitions"`
	Lane       string `toml:"lane"` // one of Lanes
	Acks       Acks   `toml:"acks"`
	Codec      Codec  `toml:"codec"`

	Partitioner Partitioner `toml:"partitioner" msgpack:",omitempty"` // only matters on a site of several gateways

	// FirstTarget is FirstTarget(site, Partitions) of the time when the stream was made. It never changes, so that
	// the records of a key stay in one partition at the centre.
	FirstTarget int64 `msgpack:",omitempty"`

	// CommitWindow is the group-commit delay. A longer one means more latency but
	// less wear of the flash; durability is the same. With 0, a commit begins as soon
	// as the device is free. WindowAuto finds the delay between 0 and CommitLatencyMax
	// that keeps the store within its daily write budget. A commit begins early when
	// it has CommitBytes.
	CommitWindow     time.Duration `toml:"commit_window"`
	CommitLatencyMax time.Duration `toml:"commit_latency_max"`
	CommitBytes      int           // CommitBytesDefault, unless a gateway of version 0.9.0 has set it

	// SiteOnly means that the records never go to the centre: drain = false. Retention then
	// needs no drain position.
	SiteOnly Inverted `toml:"drain" msgpack:",omitempty"`

	// Retention; 0 means no limit. Records that were not drained yet are kept beyond
	// these limits unless DropUndrained is set. But with DropOldest they may be
	// dropped when the flash is full.
	RetentionTime  time.Duration `toml:"retention"`
	RetentionBytes int64         `toml:"retention_bytes"`
	DropUndrained  bool          `toml:"drop_undrained"`
	WhenFull       WhenFull      `toml:"when_full"`

	// For sites with several gateways. Replicas 0 stands for DefaultReplicas, but at most
	// the number of gateways. MinInsync is the number of gateways that must have a record on
	// flash before it is confirmed; 0 stands for DefaultMinInsync.
	Replicas  int `toml:"replicas"`
	MinInsync int `toml:"min_insync"`
}

// Inverted is a switch whose configuration key has the opposite meaning. So the zero value
// stands for the key's default true.
type Inverted bool

// Drains reports whether the stream's records go to the centre. Streams with drain = false, and tables, are for the
// site only.
func (c StreamConfig) Drains() bool { return !bool(c.SiteOnly) && !IsTable(c.Name) }

// Safest returns c with the retention of c or o, whichever keeps records for longer, and with the stronger acks.
func (c StreamConfig) Safest(o StreamConfig) StreamConfig {
	c.Acks = c.Acks.Stronger(o.Acks)
	c.SiteOnly = c.SiteOnly && o.SiteOnly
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

// DefaultReplicas returns the number of replicas on a site with this number of gateways, unless StreamConfig.Replicas is set: 5 with
// five or more, else 3. So the records survive as many failures as the quorum does.
func DefaultReplicas(gateways int) int {
	if gateways >= VotersMax {
		return ReplicasMax
	}
	return 3
}

// DefaultMinInsync returns 3 for five replicas or more, 2 for three or four, else 1. So a complete replica is left when one
// gateway of three fails, or two of five.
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
		Name:             name,
		Partitions:       1,
		Lane:             DefaultLane,
		Acks:             AcksAll,
		Codec:            CodecGzip,
		CommitWindow:     WindowAuto,
		CommitLatencyMax: 50 * time.Millisecond,
		CommitBytes:      CommitBytesDefault,
		RetentionTime:    7 * 24 * time.Hour,
	}
}

// Validate returns an error for the first invalid field.
func (c StreamConfig) Validate() error {
	if err := ValidateStreamName(c.Name); err != nil {
		return err
	}
	switch {
	case c.Partitions < 1 || c.Partitions > PartitionsMax:
		return fmt.Errorf("stream %q: partitions is %d, allowed are 1 to %d", c.Name, c.Partitions, PartitionsMax)
	case !slices.Contains(Lanes, c.Lane):
		return fmt.Errorf("stream %q: lane is %q, allowed are %s", c.Name, c.Lane, strings.Join(Lanes, ", "))
	case c.FirstTarget < 0:
		return fmt.Errorf("stream %q: first target is %d, it can't be negative", c.Name, c.FirstTarget)
	case c.Codec > CodecZstd:
		return fmt.Errorf("stream %q: codec is %s, allowed are none, gzip, snappy, lz4, zstd", c.Name, c.Codec)
	case c.CommitWindow != WindowAuto && (c.CommitWindow < 0 || c.CommitWindow > time.Minute):
		return fmt.Errorf("stream %q: commit_window is %s, allowed are auto and 0s to 1m", c.Name, c.CommitWindow)
	case c.CommitLatencyMax < 0 || c.CommitLatencyMax > time.Minute:
		return fmt.Errorf("stream %q: commit_latency_max is %s, allowed are 0s to 1m", c.Name, c.CommitLatencyMax)
	case c.CommitBytes < 1 || c.CommitBytes > CommitBytesMax:
		return fmt.Errorf("stream %q: a commit has up to %d bytes, allowed are 1 to %d", c.Name, c.CommitBytes, CommitBytesMax)
	case c.RetentionTime < 0:
		return fmt.Errorf("stream %q: retention is %s, it can't be negative", c.Name, c.RetentionTime)
	case c.RetentionBytes < 0:
		return fmt.Errorf("stream %q: retention_bytes is %d, it can't be negative", c.Name, c.RetentionBytes)
	case c.Replicas < 0 || c.Replicas > ReplicasMax:
		return fmt.Errorf("stream %q: replicas is %d, allowed are 0 (the site's default) to %d", c.Name, c.Replicas, ReplicasMax)
	case c.MinInsync < 0 || c.MinInsync > ReplicasMax || c.Replicas > 0 && c.MinInsync > c.Replicas:
		return fmt.Errorf("stream %q: min_insync is %d, allowed are 0 (the default) to the number of replicas", c.Name, c.MinInsync)
	}
	return nil
}

// ValidateStreamName returns an error unless Kafka allows the name for a topic. It
// accepts reserved names. For names from users, check IsReserved as well.
func ValidateStreamName(name string) error {
	limit := StreamNameMax
	if IsReserved(name) {
		limit += reservedRoom
	}
	if name == "" || name == "." || name == ".." || len(name) > limit {
		return fmt.Errorf("stream name %q: needs 1 to %d characters, and the names . and .. are taken", name, limit)
	}
	for _, r := range name {
		if !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-", r) {
			return fmt.Errorf("stream name %q: %q is not allowed, only A-Z a-z 0-9 . _ - are", name, r)
		}
	}
	return nil
}
