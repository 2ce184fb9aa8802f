// Package quorum uses Raft (hashicorp/raft) to let the gateways of a site agree on changes to the site's
// metadata.
//
//	Propose ──▶ raft leader ──▶ raft log on a majority's disks ──▶ controller.Apply,
//	   │            ▲                                                on every gateway
//	   └─ forwarded ┘                                                      │
//	      (cistern-quorum)                        Image, Watch ◀───────────┘
//
// Every gateway of a site runs a [Quorum]. Up to five gateways are voters and the rest are nonvoters. They
// all apply the same changes in the same order, so they all arrive at the same [metadata.Image], though not
// at the same instant. [Quorum.Propose] can be called on any gateway. If it fails, the error tells whether
// the change was definitely not applied or the outcome is unknown.
//
// The [Keeper] forms a site from gateways that have discovered each other and adds gateways that show up
// later. On the raft leader it also proposes the changes that controller.Decide returns.
//
// The bbolt file raft.db holds the raft log, the term, the vote and snapshots of the image. Every value is
// checksummed, and [Open] verifies all of them. An idle site writes nothing.
//
// [Inspect], [Recover] and [Forget] are for a site that has permanently lost its majority. They operate on a
// stopped gateway.
//
// In addition to raft's own goroutines, the package runs one that relays raft RPCs, one that accepts
// connections from other gateways, one per connection, one that notifies followers of commits, and two for
// the keeper. All of them exit when Run returns.
//
// DESIGN.md explains the decisions behind this package.
package quorum
