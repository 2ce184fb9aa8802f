// Package record converts MQTT messages to records ([Mapper]), and records back to messages
// ([FromRecord]).
//
// A record's value is the unmodified payload. Its key is the topic, unless the route sets a different key.
// The topic is also stored in the mqtt.topic header. All headers that Cistern sets are declared in header.go.
//
// A [Route] selects the stream and the key for the messages that match a topic filter.
package record
