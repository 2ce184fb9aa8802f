// Package group coordinates consumer groups: members, rebalances and committed offsets, as Kafka 2.8 does. Begin with
// [Coordinator].
//
// The gateway that leads the table of offsets coordinates all groups of the site. Other gateways answer
// NOT_COORDINATOR. The table has the offset of each partition that a group committed, and the members and assignments of
// each stable group:
//
//	offset/<length of the group's name>/<group>/<topic>/<partition>
//	group/<group>
//	owner/<group>
//
// Get and Range of the table answer OffsetFetch, so offsets need no other memory. A new leader of the table reads the groups
// and continues them in the same generation. Their members notice nothing but a few refused requests. Rebalances that
// were under way begin again.
//
// # Owners and limits
//
// A group belongs to the user who made it (owner.go). The owner's row is written with the group's other rows, and deleted with
// the last of them. A user that may read more than the owner gets a separate group with the same name. So in the table and in
// memory, <group> is a key, which may be the name, a zero byte and a user: see keyOf.
//
// Each group counts for its owner at the limits that all share: groups, memory, waiting writes, and the table. The
// coordinator is the table's only writer, and makes room itself (room.go): it deletes whole groups, the oldest first.
//
// # States
//
//	            join              all joined, or timeout               leader's SyncGroup
//	Empty ────────────▶ PreparingRebalance ────────▶ CompletingRebalance ───────────▶ Stable
//	                            ▲                             │                          │
//	                            └──────── join, leave, session timeout of a member ──────┘
//
// A group without members is not in memory. The coordinator removes it from the table too, except for its offsets.
//
// # Writes
//
// One goroutine writes to the table. While it waits for the confirmation, further commits collect, and are written
// together. An offset that has not changed is not written again. The write waits [WriteDelay] for a commit of the journal
// that other records cause. So beside a steady flow of records, committing offsets needs no flushes of its own.
//
// Each write is bound to the leader epoch in which its request came. So a former coordinator can't change anything.
package group
