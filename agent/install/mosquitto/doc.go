// Package mosquitto converts the configuration of a Mosquitto broker into that of a gateway.
//
// Begin reading with [Import]. It parses a mosquitto.conf the way Mosquitto does (read.go), and puts each directive into exactly
// one of three classes:
//
//   - converted: the gateway's configuration has an option with the same meaning;
//   - irrelevant: clients can't tell whether it is there, or it asks for what the gateway does anyway;
//   - a difference: the gateway would behave differently, which the user has to fix or accept.
//
// The table in directives.go lists every directive of Mosquitto 1.6, 2.0 and 2.1 with its syntax, and its class unless a
// converter handles it. A directive that nothing handles becomes a difference, so an omission is never silent.
//
// The result is never more open than the original. Where the importer can't tell who may connect, it closes the listener.
//
// [Broker] gets the retained messages of a Mosquitto on this computer.
package mosquitto
