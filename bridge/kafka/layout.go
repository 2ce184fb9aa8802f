package kafka

import "github.com/twmb/franz-go/pkg/kmsg"

// field describes one field of an encoded message, in as much detail as the scanner needs.
type field struct {
	kind     fieldKind
	size     int // size in bytes, for kindFixed
	versions VersionRange
	fields   []field // for arrays, the fields of each element
}

type fieldKind uint8

const (
	kindFixed   fieldKind = iota // numbers, booleans and IDs
	kindString                   // nullable
	kindBytes                    // nullable
	kindValues                   // an array of numbers or strings
	kindStructs                  // an array of structs, each ending in tagged fields
)

var (
	allVersions = VersionRange{0, 1<<15 - 1}

	str  = field{kind: kindString, versions: allVersions}
	blob = field{kind: kindBytes, versions: allVersions}
)

func fixed(size int) field { return field{kind: kindFixed, size: size, versions: allVersions} }

func values(f field) field { return field{kind: kindValues, fields: []field{f}, versions: allVersions} }

func structs(f ...field) field { return field{kind: kindStructs, fields: f, versions: allVersions} }

// topics returns an array of topics, each containing an array of partitions with the given fields.
func topics(partition ...field) field { return structs(str, structs(partition...)) }

// since returns a copy of f that is present only in the given version and later.
func (f field) since(version int16) field {
	f.versions.Min = version
	return f
}

// until returns a copy of f that is present only in the given version and earlier.
func (f field) until(version int16) field {
	f.versions.Max = version
	return f
}

// layout lists the fields of a message for all versions up to last, in the order given in Kafka's protocol
// guide. TestLayouts checks each layout against kmsg.
type layout struct {
	last   int16
	fields []field
}

func upTo(last int16, fields ...field) layout { return layout{last, fields} }

// partitionsByTopic is an array of topics, each with a list of partition numbers.
var partitionsByTopic = structs(str, values(fixed(4)))

// requestLayouts holds the layout of every request that a Server can route.
var requestLayouts = map[kmsg.Key]layout{
	kmsg.Produce: upTo(10, str.since(3), fixed(2+4), topics(fixed(4), blob)),
	kmsg.Fetch: upTo(12, fixed(4+4+4), fixed(4).since(3), fixed(1).since(4), fixed(4+4).since(7),
		topics(fixed(4+8+4), fixed(8).since(5), fixed(4).since(9), fixed(4).since(12)), partitionsByTopic.since(7), str.since(11)),
	kmsg.ListOffsets:          upTo(6, fixed(4), fixed(1).since(2), topics(fixed(4+8), fixed(4).until(0), fixed(4).since(4))),
	kmsg.OffsetForLeaderEpoch: upTo(4, fixed(4).since(3), topics(fixed(4+4), fixed(4).since(2))),
	kmsg.InitProducerID:       upTo(4, str, fixed(4), fixed(8+2).since(3)),
	kmsg.SASLHandshake:        upTo(1, str),
	kmsg.SASLAuthenticate:     upTo(2, blob),

	kmsg.Metadata:          upTo(11, structs(fixed(16).since(10), str), fixed(1).since(4), fixed(1).since(8).until(10), fixed(1).since(8)),
	kmsg.CreateTopics:      upTo(7, structs(str, fixed(4+2), structs(fixed(4), values(fixed(4))), structs(str, str)), fixed(4), fixed(1).since(1)),
	kmsg.DescribeCluster:   upTo(0, fixed(1)),
	kmsg.DescribeConfigs:   upTo(4, structs(fixed(1), str, values(str)), fixed(1).since(1), fixed(1).since(3)),
	kmsg.DescribeLogDirs:   upTo(2, partitionsByTopic),
	kmsg.DescribeProducers: upTo(0, partitionsByTopic),

	kmsg.FindCoordinator: upTo(3, str, fixed(1).since(1)),
	kmsg.JoinGroup:       upTo(7, str, fixed(4), fixed(4).since(1), str, str.since(5), str, structs(str, blob)),
	kmsg.SyncGroup:       upTo(5, str, fixed(4), str, str.since(3), str.since(5), str.since(5), structs(str, blob)),
	kmsg.Heartbeat:       upTo(4, str, fixed(4), str, str.since(3)),
	kmsg.LeaveGroup:      upTo(4, str, str.until(2), structs(str, str).since(3)),
	kmsg.OffsetCommit: upTo(8, str, fixed(4).since(1), str.since(1), str.since(7), fixed(8).since(2).until(4),
		topics(fixed(4+8), fixed(8).since(1).until(1), fixed(4).since(6), str)),
	kmsg.OffsetFetch:    upTo(7, str, partitionsByTopic, fixed(1).since(7)),
	kmsg.OffsetDelete:   upTo(0, str, topics(fixed(4))),
	kmsg.DescribeGroups: upTo(5, values(str), fixed(1).since(3)),
	kmsg.ListGroups:     upTo(4, values(str).since(4)),
	kmsg.DeleteGroups:   upTo(2, values(str)),
}

// responseLayouts holds the layouts of the responses that may exceed MaxResponseBytes.
var responseLayouts = map[kmsg.Key]layout{
	kmsg.Produce: upTo(10, topics(fixed(4+2+8), fixed(8).since(2), fixed(8).since(5), structs(fixed(4), str).since(8), str.since(8)), fixed(4).since(1)),
	kmsg.Fetch: upTo(12, fixed(4).since(1), fixed(2+4).since(7),
		topics(fixed(4+2+8), fixed(8).since(4), fixed(8).since(5), structs(fixed(8+8)).since(4), fixed(4).since(11), blob)),
}
