// Package client connects the gateway to a remote MQTT broker. The MQTT uplink, the sources and the reader of commands all use it.
// It is the only MQTT 5 client in the tree, and also speaks MQTT 3.1.1.
//
//   - [Config.Open] opens TCP and TLS, and [Config.Connect] exchanges CONNECT and CONNACK.
//   - [Negotiate] finds the best [Protocol] that the broker accepts.
//   - [Link] keeps a connection alive for a caller that mostly reads.
//   - [Subscriber] lets a source read on the connection that the uplink publishes on, for brokers that allow only one client id.
//
// The package has no queue and no reconnect. Its callers own both, since the log or the broker has the unacknowledged messages.
// A source whose broker lacks MQTT 5 uses paho instead: see package pahoconn.
package client
