// Package client connects the gateway to a remote MQTT broker. It is used by the MQTT uplink, by sources and
// by the command reader. It is the only MQTT 5 client in the tree, and it also speaks MQTT 3.1.1.
//
//   - [Config.Open] opens the TCP and TLS connection, and [Config.Connect] performs the CONNECT/CONNACK
//     handshake.
//   - [Negotiate] finds the best [Protocol] that the broker accepts.
//   - [Link] keeps a connection alive for a caller that mostly reads.
//   - [Subscriber] lets a source read from the connection that the uplink publishes on, for brokers that
//     allow only one client ID.
//
// The package neither queues messages nor reconnects. Both are left to the caller, because unacknowledged
// messages are already held by the log or the broker. A source whose broker does not support MQTT 5 uses paho
// instead; see package pahoconn.
package client
