// Package clients tests a site of three gateways with common MQTT libraries. The gateway that they
// publish to is killed, paused and evacuated in turn. No reading that a library has accepted may be
// lost.
//
// The folder programs has a program for each library. Its arguments are two ports, the version of
// MQTT (4 for 3.1.1, or 5) and a topic:
//
//	PROGRAM PUBLISH-PORT SUBSCRIBE-PORT VERSION TOPIC
//
// The program has two MQTT clients with sessions: one subscribes to the topic, the other publishes
// to it. Each input line has the form "QOS READING" and is published. The program prints
//
//	subscribed              after the SUBACK
//	accepted READING        the library has accepted the reading
//	confirmed READING       the library reports that the server has confirmed it
//	refused READING REASON  the library reports an error for it
//	got READING             the subscriber has received it
//
// The test has the build tag "verify". `make libraries` downloads the libraries to build/clients.
package clients
