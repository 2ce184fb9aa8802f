package mqtt

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// DefaultRoutes returns a single route that sends all topics to the default stream.
func DefaultRoutes() []record.Route {
	return []record.Route{{Filter: "#", Stream: metadata.DefaultStream, Acks: metadata.AcksAll}}
}

// route is a validated and compiled record.Route.
type route struct {
	record.Route
	key        []keyPart
	keyIsTopic bool
	partitions int32
}

// keyPart is one element of a key template.
type keyPart struct {
	kind  keyKind
	text  string // for keyText
	level int    // for keyLevel; 1-based
}

type keyKind byte

const (
	keyText keyKind = iota
	keyTopic
	keyClient
	keyUser
	keySparkplug
	keyLevel
)

// maxTopicLevels is the highest level that a key template may refer to, and the maximum number of levels in a
// topic filter.
const maxTopicLevels = 200

// compileRoutes validates and compiles routes. partitions returns a stream's partition count.
func compileRoutes(routes []record.Route, partitions func(string) int32, site string) ([]*route, error) {
	if len(routes) == 0 {
		routes = DefaultRoutes()
	}
	compiled := make([]*route, 0, len(routes))
	for i, r := range routes {
		c, err := compileRoute(r, partitions, site)
		if err != nil {
			return nil, fmt.Errorf("mqtt: route %d (filter %q): %w", i+1, r.Filter, err)
		}
		compiled = append(compiled, c)
	}
	return compiled, nil
}

func compileRoute(r record.Route, partitions func(string) int32, site string) (*route, error) {
	c := &route{Route: r, partitions: partitions(r.Stream)}
	if c.partitions < 1 {
		return nil, fmt.Errorf("stream %q does not exist", r.Stream)
	}
	var err error
	c.key, err = compileKey(r.Key, site)
	c.keyIsTopic = len(c.key) == 1 && c.key[0].kind == keyTopic
	return c, err
}

func compileKey(template, site string) ([]keyPart, error) {
	if template == "" {
		return []keyPart{{kind: keyTopic}}, nil
	}
	var parts []keyPart
	for rest := template; rest != ""; {
		text, after, found := strings.Cut(rest, "{")
		if text != "" {
			parts = append(parts, keyPart{kind: keyText, text: text})
		}
		if !found {
			break
		}
		name, more, closed := strings.Cut(after, "}")
		if !closed {
			return nil, fmt.Errorf("key template %q: a { without a }", template)
		}
		part, err := namedPart(name, site)
		if err != nil {
			return nil, fmt.Errorf("key template %q: %w", template, err)
		}
		parts = append(parts, part)
		rest = more
	}
	return parts, nil
}

func namedPart(name, site string) (keyPart, error) {
	switch name {
	case "site":
		return keyPart{kind: keyText, text: site}, nil
	case "topic":
		return keyPart{kind: keyTopic}, nil
	case "clientid":
		return keyPart{kind: keyClient}, nil
	case "user":
		return keyPart{kind: keyUser}, nil
	case "sparkplug":
		return keyPart{kind: keySparkplug}, nil
	}
	level, err := strconv.Atoi(name)
	if err != nil || level < 1 || level > maxTopicLevels {
		return keyPart{}, fmt.Errorf("{%s} is unknown: use {site}, {topic}, {user}, {clientid}, {sparkplug} or {1} to {%d}", name, maxTopicLevels)
	}
	return keyPart{kind: keyLevel, level: level}, nil
}

// partition returns the partition for records with the given key.
func (r *route) partition(key []byte) metadata.PartitionID {
	return metadata.PartitionID{Stream: r.Stream, Partition: metadata.PartitionFor(key, r.partitions)}
}

// topicDecidesPartition reports whether all records for a topic land in the same partition, regardless of who
// wrote them.
func (r *route) topicDecidesPartition() bool {
	return r.keyIsTopic && !r.HasKafkaProducers
}

// origin holds what a key may say about the publisher of a message. It is zero if the publisher is unknown.
type origin struct {
	client string
	user   string // see session.Owner.ProvenUser
}

// anonymousUser is the value of {user} for a publisher without a proven user. If that were empty, the publisher could spell
// a user's key with its topic. No topic contains #, and no name in the user list starts with it.
const anonymousUser = "#anonymous"

// keyFor returns the key of a record, which is never empty.
func (r *route) keyFor(topic string, from origin) (key []byte) {
	for _, part := range r.key {
		switch part.kind {
		case keyText:
			key = append(key, part.text...)
		case keyTopic:
			key = append(key, topic...)
		case keyClient:
			key = append(key, from.client...)
		case keyUser:
			key = append(key, cmp.Or(from.user, anonymousUser)...)
		case keySparkplug:
			key = appendNode(key, topic)
		case keyLevel:
			key = append(key, topicLevel(topic, part.level)...)
		}
	}
	if len(key) == 0 { // it would be null, which a compacted topic rejects and a table skips
		return []byte(topic)
	}
	return key
}

// appendNode appends GROUP/NODE for the Sparkplug topics spBv1.0/GROUP/TYPE/NODE and
// spBv1.0/GROUP/TYPE/NODE/DEVICE. This gives the birth, data and death messages of an edge node and its
// devices the same key, which keeps them in order. Other topics, such as a host's state, are appended in
// full.
func appendNode(dst []byte, topic string) []byte {
	node := topicLevel(topic, 4)
	if node == "" {
		return append(dst, topic...)
	}
	dst = append(dst, topicLevel(topic, 2)...)
	return append(append(dst, '/'), node...)
}

// topicLevel returns level n of topic, or "" if it has fewer levels. The first level is 1.
func topicLevel(topic string, n int) string {
	for ; n > 1; n-- {
		_, topic, _ = strings.Cut(topic, "/")
	}
	level, _, _ := strings.Cut(topic, "/")
	return level
}
