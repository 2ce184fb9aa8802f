package record

import (
	"cistern/gossip/metadata"
)

// Route sets the stream for messages with matching topics. For each message, the first matching route is used.
// Topics that start with $ have no route.
type Route struct {
	Filter string `toml:"filter"` // MQTT topic filter
	Stream string `toml:"stream"`

	// Key is the template for the key of the record. It may contain {site}, {topic}, {clientid}, {user} for the
	// publisher's proven user or else "#anonymous", {sparkplug} for the edge node of a Sparkplug topic, and {1}, {2}, ...
	// for a level of the topic, which is empty if the topic has fewer levels. If the result is empty, the key is the
	// topic. Records with the same key keep their order.
	Key string `toml:"key"`

	Tombstone bool          `toml:"tombstone"` // an empty payload becomes a null value
	Acks      metadata.Acks // with AcksNone, messages are acknowledged before their commit

	// Local means that the stream does not drain. Its records take no room from the backlog, so no quota
	// applies to them.
	Local bool

	// OmitsTopic leaves the header mqtt.topic out if the key is the topic.
	OmitsTopic bool

	// AddsUser and AddsClient add the headers cistern.user and mqtt.client to every record whose publisher is
	// known, not only to those that need them.
	AddsUser, AddsClient bool

	// HasKafkaProducers means that Kafka clients may write to the stream. They choose stream and partition by
	// rules of their own (librdkafka hashes keys with CRC-32), so a record with any topic may be in any of its
	// partitions.
	HasKafkaProducers bool
}
