// Package record converts MQTT messages to records ([Mapper]), and records back to messages
// ([FromRecord]).
//
// The value of a record is the payload, unchanged. The key is the topic, unless the route sets
// another key. The header mqtt.topic has the topic, too. All headers that Cistern sets are declared in header.go.
//
// A [Route] selects the stream and the key for the messages that match a topic filter.
package record
