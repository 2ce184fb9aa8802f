// Package repair restores records that this gateway's disk has lost, by fetching them from other replicas of
// the same partition.
//
//	a reader ──┐
//	Scrub ─────┼─ Repair(range) ─▶ Run ─ RepairFetch ─▶ each replica in turn ─▶ segstore.Log.Patch
//	RepairAll ─┘
//
// A reader that gets a *segstore.CorruptError calls [Repairer.Repair]. [Repairer.Scrub] finds losses before
// any reader does, and [Repairer.RepairAll] repairs those found at startup. Records are declared [Unrecoverable]
// only after every other replica has reported that it does not have them.
//
// The package accesses replicas only through [Site]. See decisions 15 to 20 in ../DESIGN.md for the design,
// and ../repair*_test.go for tests with complete gateways.
package repair
