// Package example tests the files in docs/example against the real software, but without containers: Apache
// Kafka, Telegraf, PostgreSQL, InfluxDB, Kafka Connect, Kafka Streams and Mosquitto. It also runs the code in
// docs/guides/consumers.md, and tests that common Kafka libraries can read the records with their default
// configuration.
//
// The tests run in their own namespaces, so the files can keep their host names and ports. They need root,
// the programs that `make verify CHECKS=example` installs. Grafana itself is not run: the tests send the panel's
// query to PostgreSQL.
package example
