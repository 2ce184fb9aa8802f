// Package kafka tests gateways with real Apache Kafka brokers. [NewBroker] and [NewCluster] run
// them with Java 17 or newer, on loopback. Maven downloads Kafka.
//
// The tests use [Version] or the version in KAFKA_VERSION. Version 3.9 is the default because it
// still has the oldest versions of the protocol. make
// test-kafka-all runs the tests with an older and a newer version, too.
//
// Tests with the build tag "kafka" run for every change (make test-kafka), those that also have the
// tag "verify" before a release. The command in the folder broker runs a broker until Ctrl-C (make
// kafka).
package kafka
