// Package table keeps the latest value of each key on every gateway of a site: for MQTT
// sessions, retained messages, users, shared subscriptions and offsets of consumer groups. Begin with [Table].
//
// A table is a stream of one partition with a replica on every gateway, like a compacted topic of
// Kafka. Each record sets the value of its key. An empty value deletes the key. A gateway reads its own
// replica up to the high watermark and keeps the live values in memory, so [Table.Get] needs neither
// flash nor the network, and works on a gateway that is cut off. [Table.Changes] yields the keys
// that have changed.
//
//	Put ──▶ ingest ──▶ leader ──▶ replicas ──▶ values of each gateway
//
// The value of a key is that of its last record in the log. If the context of a Put ends first, the record may
// still reach the leader, and replace a newer value.
//
// # Compaction
//
// A table has at most [BytesMax] of keys and values; Put refuses more. Each gateway checks this limit on its
// own, so several gateways may exceed it together.
//
// The log keeps all records from the oldest live value on, and repacking keeps them from pinning segments. To let
// retention free the replaced values, the live ones are rewritten (appended again) from time to time:
//
//  1. The leader finds that a few times the table's size was appended since the last rewrite. It appends a
//     request: a record without a key, with the offset below which the records are to be freed.
//  2. The leader appends the live values below that offset again, one batch at a time. The batch is refused
//     if other records were appended since the leader has read the log. So it never replaces a newer value.
//     Puts wait until all values are rewritten.
//  3. Each gateway reports to its log that the records below the oldest live value are not needed
//     (Log.Release). Retention frees them.
//
// The request is in the log, so a new leader finds it there and continues. Deletions are not rewritten:
// the older values of a deleted key are before the deletion in the log, so they are freed earlier or with it.
//
// # Changing the site
//
// A table belongs to its site, as all logs do. A gateway that joins another site, or leaves one, sets
// the old table aside, and retention frees it. It is never drained, nor merged into another table. Package retained
// carries its messages to a site by itself.
package table
