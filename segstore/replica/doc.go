// Package replica keeps the replicas of a partition equal, and decides when a
// record is confirmed.
//
// One gateway leads a partition, the others follow. The site's quorum
// (gossip/quorum) decides which gateway leads; this package carries that out.
//
//	forward ──Produce──▶ leader ◀──Fetch── follower ──▶ its log
//	                       │  ▲
//	       AlterPartition  │  │  Image: leader, epoch, ISR
//	                       ▼  │
//	                      quorum
//
// A follower fetches the records after its synced end, appends the same bytes,
// syncs, and fetches again. The request is also the acknowledgement: a follower
// that requests offset 8 has 0 to 7 on flash.
//
//	leader    0 1 2 3 4 5 6 7 8 9          written, 0 to 7 synced
//	follower  0 1 2 3 4 5                  synced
//	follower  0 1 2 3 4 5 6 7              synced
//	                      ▲
//	                      └ high watermark: the lowest synced end of all in sync.
//	                        Records below it are confirmed, readable and drained.
//	                        Records above it may still be cut off.
//
// A record is confirmed when all in-sync replicas (the ISR) have it. A follower
// that lags leaves the ISR, so that one bad card does not stop the partition. It
// joins again when it has caught up. The leader requests these changes, and the
// quorum grants them. Until the leader knows the answer, it waits for the
// replicas of both the old and the requested ISR.
//
// Every change of leader begins an epoch. Each batch carries the epoch in which it
// was written, so offset and epoch identify a batch for ever. Logs that have
// diverged agree again after leader and follower have compared where epochs end:
//
//	new leader   0 1 2 3│4 5 6│7           epochs 1, 2 and 4
//	old leader   0 1 2 3│4 5 6│7 8         epochs 1, 2 and 3: 7 and 8 were never confirmed
//	                          ▲
//	                          └ epoch 2 ends here in both: truncate to 7, continue in epoch 4
//
// The parts:
//
//   - [Partition] is the protocol, without goroutine, clock, socket or file. The
//     simulator in cross/sim runs the same code. All of it is in protocol.go,
//     which reads top to bottom. Start there.
//   - [Producers] detects batches that were sent twice. It survives a change of
//     leader, since followers learn it from the batches that they fetch.
//   - [Manager] connects partitions with the journal, the other gateways and the
//     quorum. It has one fetcher for each leader that it follows. The records of
//     one answer are written in one commit. fetchsession.go keeps the requests short, and
//     groupcommit.go is the leader's group commit.
//   - [Peers] and [Service] are the requests between gateways.
//
// Two jobs have packages of their own. Imports go one way:
//
//	sitelog ──▶ replica ──▶ repair
//
// Package repair fetches records that flash lost here from another replica; repair.go answers its requests. Package
// sitelog has the committed records for subscribers at any gateway; read.go answers its requests.
//
// DESIGN.md has the decisions and their costs. [Rules] lists the known faults of
// replicated logs, each with a switch for the rule that prevents it.
package replica
