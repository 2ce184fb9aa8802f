// Package controller applies changes to the metadata of a site, and decides which
// changes are due.
//
//	gossip ──▶ Decide ──▶ quorum (raft) ──▶ Apply ──▶ Image, on every gateway
//	                        ▲
//	  gateways, operators ──┘
//
// Every gateway runs [Apply] for every committed change. Apply is a pure function
// with the same result on every machine: it uses no clock, no random or floating-point
// numbers, and does not depend on the order of maps. It never panics. Invalid changes
// are refused with an error of package metadata.
//
// The raft leader runs [Decide]. It keeps no state between calls: its decisions depend
// only on the image and on the liveness of the gateways. So a new raft leader continues
// where the old one stopped. A wrong decision never loses records: each proposal has the
// epoch for which it was made, and Apply refuses it if that epoch is over.
//
// [ValidateImage] and [ValidateStep] verify the invariants. DESIGN.md explains the decisions
// behind this package.
package controller
