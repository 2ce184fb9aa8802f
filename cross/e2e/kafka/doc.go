// Package kafka tests gateways against real Apache Kafka brokers, which package apachekafka runs.
//
// Tests with the build tag "e2e" run for every change. Those that also have the tag "verify" run
// before a release, against three versions of Kafka. KAFKA_VERSION selects a version.
package kafka
