// Package monitoring tests the alert rules and dashboard queries in docs/monitoring with Prometheus's own
// parser and query engine, including against the metrics of a real gateway. It is a separate module so that
// Cistern does not depend on Prometheus.
package monitoring
