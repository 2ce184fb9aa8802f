// Package table keeps the latest value of each key on every gateway of a site. It is used for MQTT sessions,
// retained messages, users, shared subscriptions and consumer group offsets. The main type is [Table].
//
// Like a compacted Kafka topic, a table is a log in which each record sets the value of its key, and an empty
// value deletes the key. It is a single-partition stream with a replica on every gateway. Each gateway reads
// its own replica up to the high watermark and keeps the live values in memory, so [Table.Get] touches
// neither the disk nor the network and works even when the gateway is cut off. [Table.Changes] yields the
// keys that change.
//
//	Put ──▶ ingest ──▶ leader ──▶ replicas ──▶ values of each gateway
//
// The value of a key is determined by its last record in the log. If a Put's context is canceled, its record
// may still reach the leader and overwrite a newer value.
//
// # Restarts
//
// Get returns only committed values. After a restart, a table is read up to the high watermark in its
// replica's checkpoint, and the rest follows once the site confirms it. A crash may lose the latest
// checkpoints, so a gateway that restarts alone may have older values than before, unless the table is
// Config.Monotonic.
//
// # Compaction
//
// A table holds at most [MaxBytes] of keys and values, beyond which Put fails. Each gateway enforces this
// limit independently, so several gateways together may exceed it.
//
// The log retains all records from the oldest live value onward, and repacking keeps them from pinning
// segments. So that retention can free superseded values, the live ones are periodically rewritten, that is,
// appended again:
//
//  1. The leader notices that a few times the table's size has been appended since the last rewrite. It
//     appends a rewrite request, which is a record with no key that holds the offset below which records are
//     to be freed.
//  2. The leader appends the live values below that offset again, one batch at a time. A batch is rejected if
//     other records have been appended since the leader read the log, so it never overwrites a newer value.
//     Puts wait until all values have been rewritten.
//  3. Each gateway releases the records below the oldest live value (see Log.Release), and retention frees
//     them.
//
// Because the request is in the log, a new leader finds it and continues the rewrite. Deletions are not
// rewritten: a deleted key's older values precede the deletion in the log, so they are freed no later than it
// is.
//
// # Changing sites
//
// Like any log, a table belongs to its site. When a gateway leaves its site or joins another, it orphans the
// old table, and retention frees it. An orphaned table is never drained or merged into another table. Packages
// retained and users have their own mechanisms for carrying values over to a site.
package table
