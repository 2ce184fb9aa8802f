// Package downlink delivers commands from the upstream to a site's devices and sends delivery receipts back.
// Start with [Downlink]. The user documentation is in docs/guides/commands.md.
//
//	Kafka ─▶ Source ─▶ Inbox ─▶ commands stream ─▶ gate ─▶ addressee, on any gateway
//	                                   │            ▲ │ notices: claimed, acknowledged, ...
//	                                   ▼     entries│ ▼
//	                                ledger ◀──────▶ table
//	                                   │
//	                                   ▼
//	                            receipts stream ─▶ drain ─▶ Kafka
//
// # Storing commands exactly once
//
// A command is a record in [metadata.CommandsStream], so sessions, retained messages and the ACL all apply to
// it. The record carries its [Origin] in a header, so the upstream position is stored in the same commit as
// the command. A reader recovers that position from the end of the stream, and appends only if the stream
// still ends there (see [batch.Conditional]). It therefore does not matter which gateway reads, or whether
// two read at the same time.
//
// A command that is rejected on arrival is also stored as a record, with a key that starts with $ and the
// reason as its value. Such records are never delivered to subscribers.
//
// # Command states
//
// The table has an entry for each command, which holds its [State]. Entries are written only by the ledger,
// which runs on the table's leader. A final state never changes, and its receipt is written only after the
// state is committed. Gateways tell the ledger what happens to a command by writing notices to the same
// table.
//
// The states "expired" and "rejected" guarantee that the addressee has not received the command and never
// will. The guarantee does not depend on clocks or leases, because both sides write before they read and the
// table's log orders the writes:
//
//	gateway                                     ledger
//	1  writes a claim                           1  marks the entry as withdrawn
//	2  sees the claim in its table              2  sees the mark in its table
//	3  sends unless the entry is withdrawn      3  the state is unknown if there is a claim
//
// Whichever side writes second sees the other side's write. A gateway that claims a command but does not send
// it deletes the claim. If the gateway crashes first, the claim remains, and there is no way to know whether
// the command was sent.
//
// # Ordering
//
// Local messages on a command's topic are stored in other partitions. The command carries the high watermarks
// of those partitions as a [record.Barrier], and each subscriber's gate uses the barrier to merge commands
// with local messages (see gate.go). No clock is involved. The gate must know about all earlier commands, so
// before it delivers a local message it asks another gateway for the end of the commands stream, at most
// twice a second. This costs a round trip.
//
// # Time
//
// Expiry requires the current time. Each gateway uses the best [TimeSource] available in the site (see
// clock.go).
//
// # Design trade-offs
//
//   - Commands are read by the gateway that drains the receipts, because the site already moves that task to
//     a gateway with a working uplink. As a result, only gateways with a replica of the receipts stream read
//     commands.
//   - A claim requires a commit, so a site without a majority delivers no commands, not even stored ones.
//     Otherwise the other side of a network partition could report them as expired. A single command costs
//     nine small commits, which a burst of commands shares.
//   - Commands are not stored in their topic's own stream. That would order them for free, but they would be
//     drained back upstream, blocked when the backlog fills the disk, and deleted to make space for other
//     traffic.
//   - A command that is waiting for the time or for its claim blocks newer messages on its topic for
//     stallTimeout. After that the messages go first and the command is rejected. If the table cannot record the
//     rejection, stored messages wait for up to maxStallTimeout and then go first anyway, because local control
//     must not depend on the downlink.
//   - A command without an addressee is rejected after a few seconds rather than kept for a later subscriber.
//     This matches how MQTT treats messages, and a misspelled topic is noticed immediately. A device that may
//     be offline needs a persistent session.
//   - Every client with the addressee's client ID receives the command, regardless of its user, so that no
//     user can keep a command from the device. Only an acknowledgment from the ID's owner marks it as
//     delivered. If another user took the device's ID first, the state is therefore unknown.
//   - Observers receive their copy without waiting for an addressee and write no notices, so a receipt says
//     nothing about them.
//   - The store retains the records of pending commands, up to Config.PinBytes. They are small compared to
//     the segments that hold them, so this relies on repacking.
//   - A receipt may be written twice if the ledger fails right after writing it. Both copies are identical.
package downlink
