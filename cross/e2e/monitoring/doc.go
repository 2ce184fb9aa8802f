// Package monitoring tests docs/monitoring with Prometheus' own parser and query engine: its alert rules, and
// the queries of its dashboard, also on the metrics of a real gateway.
// It is a module of its own, so that Cistern does not depend on Prometheus.
package monitoring
