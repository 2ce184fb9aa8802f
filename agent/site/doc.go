// Package site makes a gateway a member of its site, and knows whose logs it has.
//
// [Open] makes port, gossip, quorum, replicas and forwarder (site.go). While they run,
// the [Site] registers the gateway, and applies each change of the metadata to its replicas (duties.go). It reports
// faults of peers, links and the card to the others (peers.go, links.go). It also carries out the orders of operators
// (orders.go), and describes the site for the status (status.go).
//
// A gateway without [site] is a site of one (alone.go). It has the same replicas and forwarder, and no port, gossip or raft.
//
// A [Dir] sets the logs of a former site aside. It also serves a gateway that is stopped.
package site
