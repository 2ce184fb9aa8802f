// Package site makes a gateway a member of its site, and knows whose logs it has.
//
// [Open] makes the parts that only a site needs: port, gossip, quorum, replicas and forwarder (site.go). While they run,
// the [Site] registers the gateway, and applies each change of the metadata to its replicas (duties.go). It reports
// faults of peers, links and the card to the others (peers.go, links.go). It also carries out the orders of operators
// (orders.go), and describes the site for the status (status.go).
//
// A [Folder] sets the logs of a former site aside. It also serves a gateway that has no site, or is stopped.
package site
