package mqtt

import (
	"hash/maphash"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Router chooses the partition for a message, and makes its record. It is used for messages from clients and from external
// brokers. A Router never changes, and is safe for concurrent use.
type Router struct {
	routes    []*route
	site      []byte
	clockMark func(dst []byte, now time.Time) []byte
}

// NewRouter checks the routes and returns a Router. Without routes it uses DefaultRoutes. partitions returns the number of
// partitions of a stream, or 0 if the stream does not exist. site is the value of the header cistern.site. If it is "",
// records have no such header.
//
// clockMark is called for each record. It appends the value of the header cistern.clock, or nothing if the clock is right.
// It may be nil.
func NewRouter(routes []record.Route, partitions func(stream string) int32, site string, clockMark func(dst []byte, now time.Time) []byte) (*Router, error) {
	compiled, err := compileRoutes(routes, partitions)
	if err != nil {
		return nil, err
	}
	return &Router{routes: compiled, site: []byte(site), clockMark: clockMark}, nil
}

// Map fills record with a message from an external broker, and returns its partition. record refers to p. The
// publisher is unknown, so {clientid} in a key is empty.
func (r *Router) Map(p *packet.Publish, rec *batch.Record) (metadata.PartitionID, error) {
	if len(p.Topic) == 0 {
		return metadata.PartitionID{}, errUnrouted
	}
	d := new(r.resolve(record.UnsafeString(p.Topic), ""))
	if d.route == nil {
		return metadata.PartitionID{}, d.rejection()
	}
	var m record.Mapper
	m.Reuse(rec)
	form := r.form(d, "")
	*rec = *m.ToRecord(p, &form, time.Now())
	return d.partition, nil
}

// PartitionOf returns the partition for messages to a topic whose publisher is unknown, or the zero value if it has no route.
func (r *Router) PartitionOf(topic string) metadata.PartitionID {
	if topic == "" {
		return metadata.PartitionID{}
	}
	return r.resolve(topic, "").partition
}

// form returns the key and the headers for records with a destination. If client is not "", there is a header with the
// client id.
func (r *Router) form(d *destination, client string) record.Options {
	f := record.Options{Key: d.key, Client: client, Tombstone: d.route.Tombstone, Site: r.site, ClockMark: r.clockMark}
	if !d.route.keyIsTopic || !d.route.OmitsTopic {
		f.Topic = d.topic
	}
	return f
}

// destination is the partition and the key for messages with a topic.
type destination struct {
	topic     string
	route     *route // nil if the topic has no route
	partition metadata.PartitionID
	key       []byte

	reliableBefore uint32 // conn.reliableCount at the topic's last QoS 0 message
}

// resolve returns the destination for a topic, which must not be empty.
func (r *Router) resolve(topic, client string) destination {
	d := destination{topic: topic}
	i := slices.IndexFunc(r.routes, func(r *route) bool { return packet.Match(r.Filter, topic) })
	if i < 0 || isReserved(topic) {
		return d
	}
	d.route = r.routes[i]
	d.key = d.route.appendKey(nil, topic, client)
	d.partition = d.route.partition(d.key)
	return d
}

// isReserved reports whether clients must not publish to a topic, which must not be empty. At an MQTT upstream, only the topic
// tells an audit record from the message of a device.
func isReserved(topic string) bool {
	return topic[0] == '$' || strings.HasPrefix(topic, metadata.AuditStream+"/")
}

// Partitions returns the partitions that may contain messages for a subscription.
func (r *Router) Partitions(filter string) (ids []metadata.PartitionID) {
	if filter[0] == '$' {
		return nil
	}
	if packet.ValidTopic(filter) { // the filter is a topic
		if d := r.resolve(filter, ""); d.route != nil && d.route.topicDecidesPartition() {
			return r.withCommands(d.partition)
		}
	}
	seen := map[string]bool{}
	for _, route := range r.routes {
		mayMatch := route.HasKafkaProducers || packet.Overlap(route.Filter, filter)
		if seen[route.Stream] || !mayMatch {
			continue
		}
		seen[route.Stream] = true
		for n := range route.partitions {
			ids = append(ids, metadata.PartitionID{Stream: route.Stream, Partition: n})
		}
	}
	return ids
}

// withCommands returns a topic's partition, and that of the commands if a route names their stream. A command may have any topic.
func (r *Router) withCommands(p metadata.PartitionID) []metadata.PartitionID {
	if slices.ContainsFunc(r.routes, func(r *route) bool { return r.Stream == metadata.CommandsStream }) {
		return []metadata.PartitionID{p, commandsPartition}
	}
	return []metadata.PartitionID{p}
}

// destinations is a direct-mapped cache for the destinations of a client's topics. With it, publishing to a known topic
// needs no search for a route and no allocation.
type destinations struct {
	slots []destination
	long  *destination // of the last topic that is too long for the cache
}

const (
	minDestinations     = 1   // most devices have one topic
	maxDestinations     = 32  // slots per client
	maxDestinationTopic = 512 // size of a topic in the cache
)

// find returns the destination for a topic. It is valid until the next call.
func (ds *destinations) find(topic []byte, router *Router, client string) *destination {
	if len(topic) > maxDestinationTopic {
		ds.long = new(router.resolve(string(topic), client))
		return ds.long
	}
	h := topicHash(topic)
	if len(ds.slots) == 0 {
		ds.slots = make([]destination, minDestinations)
	}
	d := &ds.slots[h&uint32(len(ds.slots)-1)]
	if d.topic == string(topic) {
		return d
	}
	if d.topic != "" && len(ds.slots) < maxDestinations {
		ds.grow()
		d = &ds.slots[h&uint32(len(ds.slots)-1)]
	}
	*d = router.resolve(string(topic), client)
	return d
}

func (ds *destinations) grow() {
	old := ds.slots
	ds.slots = make([]destination, 2*len(old))
	for _, d := range old {
		if d.topic != "" {
			ds.slots[topicHash([]byte(d.topic))&uint32(len(ds.slots)-1)] = d
		}
	}
}

var topicSeed = maphash.MakeSeed()

func topicHash(topic []byte) uint32 { return uint32(maphash.Bytes(topicSeed, topic)) }
