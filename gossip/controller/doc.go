// Package controller applies changes to a site's metadata and decides which changes are needed.
//
//	gossip ──▶ Decide ──▶ quorum (raft) ──▶ Apply ──▶ Image, on every gateway
//	                        ▲
//	  gateways, operators ──┘
//
// Every gateway runs [Apply] for every committed change. Apply is a pure function that gives the same result
// on every host: it uses no clock, no random or floating-point numbers, and does not depend on map iteration
// order. It never panics. It rejects invalid changes with one of the errors defined in package metadata.
//
// The raft leader runs [Decide], which keeps no state between calls. Its decisions depend only on the image
// and on the liveness of the gateways, so a new raft leader picks up where the old one left off. A wrong
// decision never loses records: each proposal carries the epoch for which it was made, and Apply rejects it
// if that epoch has passed.
//
// [ValidateImage] and [ValidateStep] verify the invariants. DESIGN.md explains the reasoning behind this
// package.
package controller
