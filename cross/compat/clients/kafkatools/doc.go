// Package kafkatools tests the gateways' Kafka listeners with Kafka tools and client libraries. Each lists topics,
// produces to a stream and reads it in a consumer group, while the gateways of the site are killed in turn.
//
// The folder cross/compat/clients/programs/kafka has a program for each library. Its arguments are
//
//	PROGRAM list    BOOTSTRAP TOPIC        prints the names of all topics
//	PROGRAM produce BOOTSTRAP TOPIC        stores each input line as a record; status 0: all are confirmed
//	PROGRAM consume BOOTSTRAP TOPIC GROUP  prints "PARTITION OFFSET VALUE" for each record, until SIGTERM
//
// kcat and the console tools of Apache Kafka need no program.
//
// With the build tag "e2e" alone, only tools that need little time are tested. `make libraries` downloads the others.
package kafkatools
