// Package site makes a gateway a member of its site, and tracks which site its logs belong to.
//
// [Open] creates the site port, gossip, quorum, replicas and forwarder (site.go). While they run, the [Site]
// registers the gateway and applies each metadata change to its replicas (duties.go). It reports peer, link
// and disk failures to the other gateways (peers.go, links.go). It also executes admin requests
// (requests.go), and describes the site for the status (status.go).
//
// A gateway without a [site] section is standalone (standalone.go). It has the same replicas and forwarder,
// but no site port, gossip or Raft.
//
// A [Dir] orphans the logs of a previous site. It can also be used while the gateway is stopped.
package site
