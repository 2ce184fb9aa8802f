// Package group implements a consumer group coordinator that manages members, rebalances and committed
// offsets the way Kafka 2.8 does. Start reading at [Coordinator].
//
// The gateway that leads the offsets table coordinates all of the site's groups, and the other gateways
// respond with NOT_COORDINATOR. The table stores each group's committed offsets, and the members and
// assignments of each stable group:
//
//	offset/<length of the group's name>/<group>/<topic>/<partition>
//	group/<group>
//	owner/<group>
//
// OffsetFetch is served directly from the table, so offsets need no additional memory. When the table gets a
// new leader, that gateway loads the groups and continues them in the same generation. Their members see only
// a few rejected requests. Rebalances that were in progress start over.
//
// # Owners and limits
//
// A group belongs to the user who created it (see owner.go). The owner row is written together with the
// group's other rows, and deleted with the last of them. A user with more read access than the owner gets a
// separate group under the same name. For that reason, <group> is a key rather than a name, both in the table
// and in memory. It may consist of the name, a zero byte and the user (see groupKey).
//
// Each group is charged to its owner for the shared limits on groups, memory, queued writes and table size.
// The coordinator is the table's only writer and frees space itself, by deleting whole groups, oldest first
// (see evict.go).
//
// # States
//
//	            join              all joined, or timeout               leader's SyncGroup
//	Empty ────────────▶ PreparingRebalance ────────▶ CompletingRebalance ───────────▶ Stable
//	                            ▲                             │                          │
//	                            └──────── join, leave, session timeout of a member ──────┘
//
// A group without members is dropped from memory. The coordinator also removes it from the table, but keeps
// its offsets.
//
// # Writes
//
// A single goroutine writes to the table. While it waits for an acknowledgment, further commits accumulate
// and are then written together. Unchanged offsets are not rewritten. A write waits up to [WriteDelay] to
// share a journal commit with other records, so while records are arriving steadily, committing offsets
// causes no additional flushes.
//
// Each write is bound to the leader epoch in which its request arrived, so a deposed coordinator can't change
// anything.
package group
