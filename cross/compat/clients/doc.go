// Package clients tests a three-node site with common MQTT client libraries. The gateway that they publish to
// is killed, paused and evacuated in turn. No reading that a library has accepted may be lost.
//
// The programs directory contains a test program for each library. Its arguments are two ports, the MQTT
// protocol version (4 for 3.1.1, or 5) and a topic:
//
//	PROGRAM PUBLISH-PORT SUBSCRIBE-PORT VERSION TOPIC
//
// The program runs two MQTT clients with persistent sessions. One subscribes to the topic and the other
// publishes to it. Each input line has the form "QOS READING" and is published. The program prints these
// lines:
//
//	subscribed              after the SUBACK
//	accepted READING        the library accepted the reading
//	acked READING           the library reports that the server acknowledged it
//	rejected READING REASON the library reports an error for it
//	got READING             the subscriber received it
//
// The test requires the "verify" build tag. `make verify CHECKS=mqtt-clients` downloads the libraries to build/clients.
package clients
