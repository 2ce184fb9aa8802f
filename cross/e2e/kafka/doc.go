// Package kafka tests gateways against real Apache Kafka brokers, which package apachekafka runs.
//
// Tests with the build tag "kafka" run for every change (make test-kafka). Those that also have the tag "verify" run
// before a release, against three versions of Kafka (make test-kafka-all). KAFKA_VERSION selects a version.
package kafka
