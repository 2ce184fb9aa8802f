// Package example tests the files in docs/example with the real programs, but without containers: Apache Kafka,
// Telegraf, PostgreSQL, InfluxDB, Kafka Connect and Mosquitto. It also tests that common Kafka libraries read the
// records without a setting.
//
// The tests run in namespaces of their own, so the files keep their host names and ports. They need root, the Debian
// packages in .ci/run, and `make libraries`. Grafana does not run: the tests send the panel's query to PostgreSQL.
package example
