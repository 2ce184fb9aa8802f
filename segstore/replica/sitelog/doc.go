// Package sitelog lets subscribers at any gateway read the committed records of a partition, also at a gateway without
// a replica.
//
//	subscriber ─▶ Log ─┬─ in sync here ─▶ the replica's segstore.Log
//	                   └─ otherwise ───▶ Read request ─▶ replica.Manager.Read at another gateway
//
// [Logs.Open] returns the [Log] of a partition. One goroutine for each other gateway polls the high watermarks of all
// logs that are read from there, and prefetches their next records.
package sitelog
