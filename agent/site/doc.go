// Package site makes a gateway a member of its site, and tracks which site its logs belong to.
//
// Every gateway has a [Core]: the metadata, the replicas and the forwarder. [Open] adds one of two implementations of
// [Membership], so that the rest of the gateway need not ask which it is:
//
//   - A [ReplicatedSite] has the site port, gossip and Raft (replicated.go). It registers the gateway and applies each
//     metadata change to the replicas (duties.go). It reports peer, link and disk failures to the other gateways
//     (peers.go, links.go), executes admin requests (requests.go), and describes the site (status.go).
//   - A gateway without a [site] section is standalone (standalone.go).
//
// A log belongs to one site, or to one standalone gateway. When that changes, [Dir] orphans the logs, and the new site
// adopts them as separate streams (see uplink.Orphans). A Dir can also be used while the gateway is stopped.
package site
