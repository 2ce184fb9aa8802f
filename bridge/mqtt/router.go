package mqtt

import (
	"hash/maphash"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Router chooses the partition for a message and builds its record. It handles messages from both clients and
// bridges. A Router is immutable and safe for concurrent use.
type Router struct {
	routes    []*route
	site      []byte
	clockMark func(dst []byte, now time.Time) []byte
}

// NewRouter validates the routes and returns a Router. If routes is empty, it uses [DefaultRoutes]. It
// returns an error if a route names an unknown stream or has an invalid key template.
//
// partitions returns a stream's partition count, or 0 if the stream does not exist. site is the value of {site}
// in a key and of the cistern.site header, which is omitted if site is "". clockMark is called for each record to
// append the value of the cistern.clock header, or nothing if the clock is correct. It may be nil.
func NewRouter(routes []record.Route, partitions func(stream string) int32, site string, clockMark func(dst []byte, now time.Time) []byte) (*Router, error) {
	compiled, err := compileRoutes(routes, partitions, site)
	if err != nil {
		return nil, err
	}
	return &Router{routes: compiled, site: []byte(site), clockMark: clockMark}, nil
}

// Router implements [Routes].
func (r *Router) Router() *Router { return r }

// Routable implements [Routes].
func (r *Router) Routable() []metadata.PartitionID { return nil }

// Map fills rec with a message from an external broker and returns its partition. rec shares memory with p.
// The publisher is unknown, so {clientid} in a key expands to the empty string, and {user} to anonymousUser.
//
// Map returns an error if the topic is empty, is reserved or matches no route. Retrying does not help in any
// of these cases.
func (r *Router) Map(p *packet.Publish, rec *batch.Record) (metadata.PartitionID, error) {
	if len(p.Topic) == 0 {
		return metadata.PartitionID{}, errUnrouted
	}
	d := new(r.resolve(record.UnsafeString(p.Topic), origin{}))
	if d.route == nil {
		return metadata.PartitionID{}, d.rejection()
	}
	var m record.Mapper
	m.Reuse(rec)
	opts := r.recordOptions(d, "", "")
	opts.MayBeCopy = true // the caller must check that the broker may send copies
	*rec = *m.ToRecord(p, &opts, time.Now())
	return d.partition, nil
}

// MapRejected is like Map, for a message that is kept for an operator.
func (r *Router) MapRejected(p *packet.Publish, reason string, rec *batch.Record) metadata.PartitionID {
	opts := r.keptOptions(p, "", session.Owner{}, reason)
	opts.MayBeCopy = true
	*rec = *new(record.Mapper).ToRecord(p, &opts, time.Now())
	return KeptPartition
}

// PartitionOf returns the partition for messages to topic from an unknown publisher, or the zero value if the
// topic has no route.
func (r *Router) PartitionOf(topic string) metadata.PartitionID {
	if topic == "" {
		return metadata.PartitionID{}
	}
	return r.resolve(topic, origin{}).partition
}

// recordOptions returns the key and headers for records sent to d. If client is not "", the client ID is included as a
// header. So is user, if the route asks for it.
func (r *Router) recordOptions(d *destination, client, user string) record.Options {
	f := record.Options{Key: d.key, Client: client, Tombstone: d.route.Tombstone, Site: r.site, ClockMark: r.clockMark}
	if !d.route.keyIsTopic || !d.route.OmitsTopic {
		f.Topic = d.topic
	}
	if d.route.AddsUser {
		f.User = user
	}
	return f
}

// destination is the partition and key for the messages on one topic.
type destination struct {
	topic     string
	route     *route // nil if the topic has no route
	partition metadata.PartitionID
	key       []byte
}

// resolve returns the destination for a topic, which must not be empty.
func (r *Router) resolve(topic string, from origin) destination {
	d := destination{topic: topic}
	i := slices.IndexFunc(r.routes, func(r *route) bool { return packet.Match(r.Filter, topic) })
	if i < 0 || isReserved(topic) {
		return d
	}
	d.route = r.routes[i]
	d.key = d.route.keyFor(topic, from)
	d.partition = d.route.partition(d.key)
	return d
}

// isReserved reports whether clients are forbidden to publish to topic, which must not be empty. Audit topics
// are reserved because on an MQTT upstream, only the topic distinguishes an audit record from a device's
// message.
func isReserved(topic string) bool {
	return topic[0] == '$' || strings.HasPrefix(topic, metadata.AuditStream+"/")
}

// Partitions returns the partitions that may contain messages for a subscription.
func (r *Router) Partitions(filter string) (ids []metadata.PartitionID) {
	if filter[0] == '$' {
		return nil
	}
	if packet.ValidTopic(filter) { // the filter has no wildcards
		if d := r.resolve(filter, origin{}); d.route != nil && d.route.topicDecidesPartition() {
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

// selected is like Partitions, but omits the routes that can get no message for the filter, because an earlier route takes them all.
func (r *Router) selected(filter string) []metadata.PartitionID {
	last := slices.IndexFunc(r.routes, func(r *route) bool { return topicmap.Covers(r.Filter, filter) })
	if last < 0 {
		return r.Partitions(filter)
	}
	reachable := Router{routes: slices.Clone(r.routes[:last+1])}
	for _, later := range r.routes[last+1:] {
		if later.HasKafkaProducers || later.Stream == metadata.CommandsStream { // their records bypass the routes
			reachable.routes = append(reachable.routes, later)
		}
	}
	return reachable.Partitions(filter)
}

// withCommands returns a topic's partition p, plus the commands partition if a route names the commands
// stream, since a command can have any topic.
func (r *Router) withCommands(p metadata.PartitionID) []metadata.PartitionID {
	if slices.ContainsFunc(r.routes, func(r *route) bool { return r.Stream == metadata.CommandsStream }) {
		return []metadata.PartitionID{p, commandsPartition}
	}
	return []metadata.PartitionID{p}
}

// destinations is a direct-mapped cache of the destinations of a client's topics. It lets the client publish
// to a known topic without a route lookup or an allocation.
type destinations struct {
	slots []destination
	long  *destination // for the most recent topic that was too long to cache
}

const (
	minDestinations     = 1   // most devices have one topic
	maxDestinations     = 32  // slots per client
	maxDestinationTopic = 512 // maximum length of a cached topic
)

// find returns the destination for a topic. It is valid until the next call.
func (ds *destinations) find(topic []byte, router *Router, from origin) *destination {
	if len(topic) > maxDestinationTopic {
		ds.long = new(router.resolve(string(topic), from))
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
	*d = router.resolve(string(topic), from)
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
