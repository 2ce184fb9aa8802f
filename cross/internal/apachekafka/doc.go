// Package apachekafka runs real Apache Kafka brokers on loopback, for tests and benchmarks. [NewBroker] and [NewCluster]
// need Java 17 or newer, and Maven to download Kafka.
//
// [Version] 3.9 is the default because it still supports the oldest versions of the protocol. The command in the broker
// directory runs a broker until Ctrl-C (make kafka).
package apachekafka
