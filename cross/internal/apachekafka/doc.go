// Package apachekafka runs real Apache Kafka brokers on loopback, for tests and benchmarks. [NewBroker] and
// [NewCluster] need Java 17 or newer, and Maven to download Kafka.
//
// The default [Version] is 3.9 because it still supports the oldest protocol versions. The command in the
// broker subdirectory runs a broker until it is interrupted (make kafka).
package apachekafka
