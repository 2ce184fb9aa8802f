// Package replica keeps the replicas of a partition identical and decides when a record is committed.
//
// One gateway leads each partition and the others follow it. The site's quorum (gossip/quorum) chooses the
// leader, and this package acts on its decisions.
//
//	forward ──Produce──▶ leader ◀──Fetch── follower ──▶ its log
//	                       │  ▲
//	       AlterPartition  │  │  Image: leader, epoch, ISR
//	                       ▼  │
//	                      quorum
//
// A follower fetches the records after its synced end, appends the same bytes, syncs them and fetches again.
// Each request doubles as an acknowledgment: a follower that asks for offset 8 has offsets 0 to 7 on disk.
//
//	leader    0 1 2 3 4 5 6 7 8 9          written, 0 to 7 synced
//	follower  0 1 2 3 4 5                  synced
//	follower  0 1 2 3 4 5 6 7              synced
//	                      ▲
//	                      └ high watermark: the lowest synced end of any in-sync replica.
//	                        Records below it are committed and can be read and drained.
//	                        Records above it may still be truncated.
//
// A record is committed once all in-sync replicas (the ISR) have it. A follower that lags is removed from the
// ISR, so that one bad disk cannot stall the partition, and rejoins when it has caught up. The leader requests
// these changes and the quorum approves them. Until the leader knows the outcome, it waits for the members of
// both the old and the requested ISR.
//
// Every leader change starts a new epoch. Each batch carries the epoch in which it was written, so an offset
// and an epoch together identify a batch uniquely. Logs that have diverged are reconciled by comparing where
// their epochs end:
//
//	new leader   0 1 2 3│4 5 6│7           epochs 1, 2 and 4
//	old leader   0 1 2 3│4 5 6│7 8         epochs 1, 2 and 3: 7 and 8 were never committed
//	                          ▲
//	                          └ epoch 2 ends here in both: truncate to 7, continue in epoch 4
//
// The epoch in each request is the fence, never a lease or a clock. A restarted gateway leads only after the controller
// knows its new incarnation, and after it has heard from the in-sync replicas, which may have records that it lost.
//
// # Organization
//
//   - [Partition] implements the protocol as a state machine with no goroutines, clock or I/O, which lets the
//     simulator in cross/sim run the same code. Start with protocol.go, which contains the whole protocol and
//     is meant to be read from top to bottom.
//   - [Producers] detects duplicate batches. Its state survives a leader change because followers build it
//     from the batches they fetch.
//   - [Manager] connects the partitions to the journal, the other gateways and the quorum. It runs one fetcher
//     per leader and writes all records from one response in a single commit. fetchsession.go keeps fetch
//     requests small, and groupcommit.go implements the leader's group commit.
//   - [Peers] and [Service] are the client and server sides of the requests between gateways.
//
// Two related tasks live in subpackages, which depend on each other as follows:
//
//	sitelog ──▶ replica ──▶ repair
//
// Package repair fetches records that the local disk has lost from another replica; its requests are served
// by repair.go. Package sitelog makes committed records available to subscribers on any gateway; its requests
// are served by read.go.
//
// DESIGN.md explains the design decisions and their trade-offs. Package mutanttest lists known bugs in replicated
// logs, and reintroduces each of them for tests.
package replica
