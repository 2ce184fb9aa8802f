// Package uplink tracks which of a gateway's records go upstream, how far they have been sent, and which of
// them the upstream has rejected.
//
// [Upstream] creates the drain for the configured uplink (uplink.go, sink.go) and gives it the logs to send.
// It reports their backlog (status.go) and executes admin requests (requests.go). Records that the upstream
// rejects permanently stay in the dead-letter queue of package kept until an operator retries them (kept.go,
// retry.go). An operator can also replay the stored records of a time range (replay.go).
//
// [Cursors] starts and stops the drains of the partitions that the site assigns to this gateway, and keeps their
// cursors in the site's metadata.
package uplink
