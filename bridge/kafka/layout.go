package kafka

import "github.com/twmb/franz-go/pkg/kmsg"

// field is a part of an encoded message, as far as the scanner has to know it.
type field struct {
	kind     fieldKind
	size     int // in bytes, of kindFixed
	versions VersionRange
	fields   []field // of each element of an array
}

type fieldKind uint8

const (
	kindFixed   fieldKind = iota // numbers, booleans and ids
	kindString                   // may be null
	kindBytes                    // may be null
	kindValues                   // an array of numbers or strings
	kindStructs                  // an array of structures, which end with tagged fields
)

var (
	allVersions = VersionRange{0, 1<<15 - 1}

	str  = field{kind: kindString, versions: allVersions}
	blob = field{kind: kindBytes, versions: allVersions}
)

func fixed(size int) field { return field{kind: kindFixed, size: size, versions: allVersions} }

func values(f field) field { return field{kind: kindValues, fields: []field{f}, versions: allVersions} }

func structs(f ...field) field { return field{kind: kindStructs, fields: f, versions: allVersions} }

// topics returns an array of topics, each with an array of partitions that have these fields.
func topics(partition ...field) field { return structs(str, structs(partition...)) }

// since returns f as a field that a version has added.
func (f field) since(version int16) field {
	f.versions.Min = version
	return f
}

// until returns f as a field that the versions after this one lack.
func (f field) until(version int16) field {
	f.versions.Max = version
	return f
}

// layout has the fields of a message up to the version last, in the order of Kafka's protocol guide.
// TestLayouts compares each layout with kmsg.
type layout struct {
	last   int16
	fields []field
}

func upTo(last int16, fields ...field) layout { return layout{last, fields} }

// topicNumbers is an array of topics, each with the numbers of partitions.
var topicNumbers = structs(str, values(fixed(4)))

// requestLayouts has the requests that a Server can have routes for.
var requestLayouts = map[kmsg.Key]layout{
	kmsg.Produce: upTo(10, str.since(3), fixed(2+4), topics(fixed(4), blob)),
	kmsg.Fetch: upTo(12, fixed(4+4+4), fixed(4).since(3), fixed(1).since(4), fixed(4+4).since(7),
		topics(fixed(4+8+4), fixed(8).since(5), fixed(4).since(9), fixed(4).since(12)), topicNumbers.since(7), str.since(11)),
	kmsg.ListOffsets:          upTo(6, fixed(4), fixed(1).since(2), topics(fixed(4+8), fixed(4).until(0), fixed(4).since(4))),
	kmsg.OffsetForLeaderEpoch: upTo(4, fixed(4).since(3), topics(fixed(4+4), fixed(4).since(2))),
	kmsg.InitProducerID:       upTo(4, str, fixed(4), fixed(8+2).since(3)),
	kmsg.SASLHandshake:        upTo(1, str),
	kmsg.SASLAuthenticate:     upTo(2, blob),

	kmsg.Metadata:          upTo(11, structs(fixed(16).since(10), str), fixed(1).since(4), fixed(1).since(8).until(10), fixed(1).since(8)),
	kmsg.CreateTopics:      upTo(7, structs(str, fixed(4+2), structs(fixed(4), values(fixed(4))), structs(str, str)), fixed(4), fixed(1).since(1)),
	kmsg.DescribeCluster:   upTo(0, fixed(1)),
	kmsg.DescribeConfigs:   upTo(4, structs(fixed(1), str, values(str)), fixed(1).since(1), fixed(1).since(3)),
	kmsg.DescribeLogDirs:   upTo(2, topicNumbers),
	kmsg.DescribeProducers: upTo(0, topicNumbers),

	kmsg.FindCoordinator: upTo(3, str, fixed(1).since(1)),
	kmsg.JoinGroup:       upTo(7, str, fixed(4), fixed(4).since(1), str, str.since(5), str, structs(str, blob)),
	kmsg.SyncGroup:       upTo(5, str, fixed(4), str, str.since(3), str.since(5), str.since(5), structs(str, blob)),
	kmsg.Heartbeat:       upTo(4, str, fixed(4), str, str.since(3)),
	kmsg.LeaveGroup:      upTo(4, str, str.until(2), structs(str, str).since(3)),
	kmsg.OffsetCommit: upTo(8, str, fixed(4).since(1), str.since(1), str.since(7), fixed(8).since(2).until(4),
		topics(fixed(4+8), fixed(8).since(1).until(1), fixed(4).since(6), str)),
	kmsg.OffsetFetch:    upTo(7, str, topicNumbers, fixed(1).since(7)),
	kmsg.OffsetDelete:   upTo(0, str, topics(fixed(4))),
	kmsg.DescribeGroups: upTo(5, values(str), fixed(1).since(3)),
	kmsg.ListGroups:     upTo(4, values(str).since(4)),
	kmsg.DeleteGroups:   upTo(2, values(str)),
}

// responseLayouts has the responses that may be larger than MaxResponseBytes.
var responseLayouts = map[kmsg.Key]layout{
	kmsg.Produce: upTo(10, topics(fixed(4+2+8), fixed(8).since(2), fixed(8).since(5), structs(fixed(4), str).since(8), str.since(8)), fixed(4).since(1)),
	kmsg.Fetch: upTo(12, fixed(4).since(1), fixed(2+4).since(7),
		topics(fixed(4+2+8), fixed(8).since(4), fixed(8).since(5), structs(fixed(8+8)).since(4), fixed(4).since(11), blob)),
}
