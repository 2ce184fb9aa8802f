// Package peer connects the gateways of a site for replication. It carries
// batches from the gateway that received them to the partition's leader, and
// from the leader to its followers. Begin with Peers, the sending side, and
// Server, the receiving side.
//
// The gateways speak the Kafka protocol: Produce version 10 for [replica.Append],
// and Fetch version 12 for [replica.FetchRequest]. Batches travel unchanged.
//
//	gateway that got the records                        leader
//	Produce ─▶ queue ─▶ sender ─ Produce v10, pipelined ──▶ Server ─▶ Service.Produce
//	  Done  ◀────────── reader ◀─ results, as they come ─── writer ◀─ Done, in any order
//	follower
//	Fetch ────────────────────── Fetch v12, long poll ────▶ Server ─▶ Service.Fetch
//
// Each gateway has one connection for Produce to every other gateway, and one for
// each Fetch under way ([MaxFetches]), so that a long poll never delays a batch.
// Each connection has its own goroutine, so that a slow gateway does not delay others.
//
// # Produce, version 10
//
// A request has at most one batch for each partition, as Kafka demands. The next
// batch of that partition goes into a later request. Up to [RequestsInFlight]
// requests may be under way. Acks are -1 or 1. An Append with AcksNone is sent with
// 1, because the sender needs the answer to know the next sequence number.
//
// Responses have the order of the requests, so in Kafka a partition that waits for its followers delays all others on
// the connection. Here a response has the results that are ready, whichever requests their batches came with. The results of
// one partition keep the order of its batches. A request gets its response when all its batches are done, or after 20 ms.
// If results are outstanding and no request is open, the sender polls with an empty request. Price: one more
// request for each commit that takes longer than that. Version 9 had Kafka's rule, and is not spoken any more.
//
// A batch that is not done after [ProduceWait] gets the result REQUEST_TIMED_OUT. For the
// sender this is the same as a lost connection ([replica.ErrUnreachable]): it does not
// know whether the batch was stored. It sends the batch again, and the leader
// recognises a repeated batch by its sequence number.
//
// When a connection ends, all batches that were sent or queued are answered with
// ErrUnreachable, in order. This package never sends a batch again by itself, since
// only the caller knows which one has to be first. A leader accepts batches of a
// gateway only on that gateway's newest connection. Otherwise late packets of a killed
// process could be stored after the batches of the next process.
//
// # Fetch, version 12
//
// Version 12 is the last one with topic names; later ones need topic ids. All data
// of replication has a field:
//
//	node, incarnation         ReplicaState {id, epoch}, a tagged field of KIP-903. Kafka
//	                          added it in version 15, but any flexible version may have
//	                          tagged fields. ReplicaID has the node as well
//	leader epoch              CurrentLeaderEpoch; in the answer CurrentLeader (tag 1)
//	offset, last epoch        FetchOffset, LastFetchedEpoch (KIP-595)
//	follower's high watermark HighWatermark, a tagged field of KIP-1166 (version 18)
//	diverging                 DivergingEpoch (tag 0)
//	high watermark, log start fields of the answer
//	drained, producers        tagged fields of our own, see drainedTag
//
// A gateway that has lost records on flash fetches them from another replica with
// replica id -1, like a consumer (KIP-392). Any replica answers, not only the leader.
// If it lacks the records as well, the tagged field resumeTag has the offset from which
// on it has records.
//
// Subscribers on a gateway without a replica read in the same way, with the isolation
// level read_committed. The request has the high watermark that the reader knows, and
// the answer waits for a higher one.
//
// Followers and subscribers use fetch sessions: see [replica.FetchSession].
//
// So there is one request to read a log elsewhere. [replica.Peers] still has three methods for it, since their rules
// differ: a follower's Fetch confirms records and is fenced by epochs, Read ends at the high watermark and repairs
// gaps, and Recall must do neither. One method would need the fields of all three, and a mode.
package peer
