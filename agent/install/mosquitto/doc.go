// Package mosquitto converts a Mosquitto broker's configuration into a gateway's.
//
// Start with [Import]. It parses a mosquitto.conf the way Mosquitto does (read.go) and puts each directive
// into exactly one of three classes:
//
//   - converted: the gateway has an option with the same meaning;
//   - irrelevant: it has no effect that clients can observe, or the gateway already behaves that way;
//   - a difference: the gateway would behave differently, which the user must fix or accept.
//
// The table in directives.go lists every directive of Mosquitto 1.6, 2.0 and 2.1 with its syntax and, unless
// a converter handles it, its class. Any unhandled directive becomes a difference, so nothing is dropped
// silently.
//
// The result is never more permissive than the original. If the importer cannot tell who may connect to a
// listener, it closes the listener.
//
// [Broker] fetches the retained messages of a Mosquitto on this host.
package mosquitto
