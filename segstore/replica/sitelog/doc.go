// Package sitelog lets subscribers on any gateway read the committed records of a partition, even if that
// gateway has no replica of it.
//
//	subscriber ─▶ Log ─┬─ local replica in sync ─▶ its segstore.Log
//	                   └─ otherwise ─▶ Read request ─▶ replica.Manager.Read on another gateway
//
// [Logs.Open] returns the [Log] for a partition. One goroutine per remote gateway polls the high watermarks
// of all logs that are read from that gateway, and prefetches their next records.
//
// A follower's high watermark lags behind the PUBACK. A reader that must see its own writes calls [Log.Refresh] first,
// as every new subscription does.
package sitelog
