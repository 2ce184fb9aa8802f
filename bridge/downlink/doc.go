// Package downlink brings commands from upstream to the devices of a site, and delivery receipts back. Begin with [Downlink].
// docs/commands.md describes it for users.
//
//	Kafka ─▶ Source ─▶ Inbox ─▶ commands stream ─▶ gate ─▶ addressee, at any gateway
//	                                   │            ▲ │ notes: claimed, acknowledged, ...
//	                                   ▼     entries│ ▼
//	                                ledger ◀──────▶ table
//	                                   │
//	                                   ▼
//	                            receipts stream ─▶ drain ─▶ Kafka
//
// # Stored once
//
// A command is a record of metadata.CommandsStream, so sessions, retained messages and the ACL apply to it. The record has its
// [Origin] in a header, so the position upstream is stored in the same commit. A reader finds it at the end of the stream, and
// appends only if the stream still ends there: see batch.Conditional. It does not matter which gateway reads, or whether two do.
//
// A command that is rejected on arrival becomes a record too, with a key that begins with $ and the reason as its value.
// Subscribers never get such a record.
//
// # One state
//
// The table has an entry for each command, with its [State]. Only the ledger writes entries; it runs on the table's leader. A
// final state never changes, and its receipt is written after it is committed. The gateways tell the ledger what happens to a
// command by notes in the same table.
//
// "Expired" and "rejected" promise that the addressee has not got the command and never will. That holds without clocks or
// leases, because both sides write before they read, and the table's log orders the writes:
//
//	gateway                                     ledger
//	1  writes a claim                           1  marks the entry as withdrawn
//	2  sees the claim in its table              2  sees the mark in its table
//	3  sends unless the entry is withdrawn      3  the state is unknown if there is a claim
//
// Whichever write comes second, its writer sees the other one. A gateway that has claimed a command and not sent it deletes the
// claim. If it dies instead, the claim stays, and nobody can know.
//
// # Order
//
// Local messages on a command's topic are in other partitions. The command has their high watermarks, a message.Barrier, and a
// subscriber's gate merges the two by it: see gate.go. No clock is involved. The gate has to know of all earlier commands, so
// before a local message it asks another gateway for the end of the stream, at most twice a second. That costs a round trip.
//
// # Time
//
// Expiry needs the time. Each gateway uses the best [TimeSource] of the site: see clock.go.
//
// # Decisions and their costs
//
//   - The gateway that drains the receipts reads the commands. The site already moves that task to a gateway with a working
//     uplink. So only gateways with a replica of that stream read.
//   - A claim is a commit, so a site without a majority delivers no commands, not even stored ones. Otherwise the other side of
//     a network partition could report them as expired. A single command costs nine small commits; a burst shares them.
//   - Commands stay out of their topic's own stream. That would order them for free, but drain them back upstream, stop them
//     when the backlog has filled the disk, and let other traffic delete them.
//   - A command that waits for the time or for its claim holds up newer messages on its topic for stallTime. Then these go
//     first, and the command is rejected. If the table can't record that, stored messages wait up to maxStallTime, and then
//     go first all the same: local control must not depend on the downlink.
//   - A command without an addressee is rejected after some seconds, and not kept for a later subscriber. That is what MQTT does
//     with a message, and a misspelled topic is noticed at once. A device that may be offline needs a session.
//   - All clients with the addressee's client id get a command, whatever their user, so that no user can keep it from the device.
//     Only the id's owner makes it delivered. A device whose id another user took first therefore has the state unknown.
//   - Observers get their copy without waiting for an addressee, and leave no note. So a receipt says nothing about them.
//   - The store keeps the records of pending commands, up to Config.PinBytes. They are small beside the segments that they are in,
//     so this relies on repacking.
//   - A receipt may be written twice if the ledger fails right after it. It is the same both times.
package downlink
