// Package peer is the replication transport between the gateways of a site. It carries batches from the
// gateway that received them to the partition's leader, and from the leader to its followers. Start reading
// at [Peers], the sending side, and [Server], the receiving side.
//
// Gateways speak the Kafka protocol to each other: Produce version 10 for [replica.Append], and Fetch version
// 12 for [replica.FetchRequest]. Batches are sent unmodified.
//
//	gateway that received the records                   leader
//	Produce ─▶ queue ─▶ sender ─ Produce v10, pipelined ──▶ Server ─▶ Service.Produce
//	  Done  ◀────────── reader ◀─ results, as they come ─── writer ◀─ Done, in any order
//	follower
//	Fetch ────────────────────── Fetch v12, long poll ────▶ Server ─▶ Service.Fetch
//
// Each gateway has one Produce connection to every other gateway, plus one connection per Fetch in flight (up
// to [MaxFetches]), so a long poll never delays a batch. Each connection has its own goroutine, so a slow
// gateway does not delay the others.
//
// # Produce, version 10
//
// As Kafka requires, a request contains at most one batch per partition, and the partition's next batch goes
// into a later request. Up to [RequestsInFlight] requests can be in flight. acks is either -1 or 1. An Append
// with AcksNone is sent with acks=1, because the sender needs the response to know whether to
// resend it.
//
// Responses are sent in request order, so in Kafka a partition that is waiting for its followers delays every
// other partition on the connection. Here, a response instead carries whichever results are ready, regardless
// of the requests that their batches arrived in. The results for one partition stay in batch order. The
// leader responds to a request once all of its batches are done, or after 20 ms. If results are outstanding
// but no request is open, the sender polls with an empty request. This costs one extra request for each
// commit that takes longer than 20 ms. Version 9 followed Kafka's rule and is no longer supported.
//
// A batch that has not completed after [ProduceWait] gets the result REQUEST_TIMED_OUT. The sender treats
// this like a lost connection ([replica.ErrUnreachable]), since it does not know whether the batch was
// stored. It resends the batch, and the leader detects duplicates by their sequence numbers.
//
// When a connection closes, all sent and queued batches fail with ErrUnreachable, in order. This package
// never resends a batch on its own, because only the caller knows which one has to go first. A leader accepts
// a gateway's batches only on that gateway's newest connection. Otherwise delayed packets from a killed
// process could be stored after the batches of its successor. Custom tagged fields carry the sender's cluster
// generation and the batches' delay; see [replica.Append].
//
// # Fetch, version 12
//
// Version 12 is the last one that uses topic names rather than topic IDs. The replication state maps to its
// fields as follows:
//
//	node, incarnation         ReplicaState {id, epoch}, a tagged field from KIP-903. Kafka
//	                          added it in version 15, but any flexible version can carry
//	                          tagged fields. The node is also in ReplicaID
//	leader epoch              CurrentLeaderEpoch; CurrentLeader (tag 1) in the response
//	offset, last epoch        FetchOffset, LastFetchedEpoch (KIP-595)
//	follower's high watermark HighWatermark, a tagged field from KIP-1166 (version 18)
//	divergence                DivergingEpoch (tag 0)
//	high watermark, log start standard response fields
//	drained, producers        custom tagged fields; see drainedTag
//
// A gateway that has lost records on disk repairs its log by fetching them from another replica with replica
// ID -1, like a consumer (KIP-392). Any replica can respond, not just the leader. If that replica is missing
// the records too, the tagged field resumeTag holds the next offset that it does have.
//
// Subscribers on a gateway that has no replica read the same way, but with isolation level read_committed.
// The request carries the high watermark known to the reader, and the response is held until there is a
// higher one.
//
// Followers and subscribers use fetch sessions (see [replica.FetchSession]).
//
// Although all remote reads use the same request, [replica.Peers] has three methods for them, because their
// rules differ. A follower's [Peers.Fetch] acknowledges records and is fenced by epochs. [Peers.Read] stops
// at the high watermark and repairs gaps. [Peers.RepairFetch] must do neither. A single method would need the
// fields of all three, plus a mode.
package peer
