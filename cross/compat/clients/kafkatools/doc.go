// Package kafkatools tests the gateways' Kafka listeners with Kafka tools and client libraries. Each one
// lists topics, produces to a stream and consumes it in a consumer group, while the site's gateways are
// killed in turn.
//
// The directory cross/compat/clients/programs/kafka contains a test program for each library, which is
// invoked as follows:
//
//	PROGRAM list    BOOTSTRAP TOPIC        prints the names of all topics
//	PROGRAM produce BOOTSTRAP TOPIC        produces each input line as a record; exits 0 if all are acknowledged
//	PROGRAM consume BOOTSTRAP TOPIC GROUP  prints "PARTITION OFFSET VALUE" for each record, until SIGTERM
//
// kcat and Apache Kafka's console tools need no test program.
//
// With only the "e2e" build tag, just the fast tools are tested. `make verify CHECKS=kafka-clients` downloads the others.
package kafkatools
