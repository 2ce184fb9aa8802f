// Package uplink knows which records of a gateway go to the centre, how far they are, and which of them the centre has refused.
//
// The [Upstream] makes the drain for the configured uplink (outbox.go, sink.go), and gives it its logs. It describes their
// backlog (status.go), carries out the orders of operators (orders.go), and exports records to files (export.go). Records that
// the centre refuses for good wait in the quarantine (quarantine.go) until an operator has them sent again (retry.go).
// An operator can also have the stored records of a time range sent again (replay.go).
//
// [Cursors] starts and stops the drains of the partitions that the site assigns to this gateway, and keeps their
// cursors in the site's metadata.
package uplink
