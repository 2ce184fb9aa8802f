// Package repair restores records that flash lost on this gateway, from the other replicas of their partition.
//
//	a reader ──┐
//	Scrub ─────┼─ Repair(range) ─▶ Run ─ Recall ─▶ one replica after another ─▶ segstore.Log.Patch
//	RepairAll ─┘
//
// A reader that gets a *segstore.CorruptError calls [Repairer.Repair]. [Repairer.Scrub] finds losses before a reader
// does, and [Repairer.RepairAll] fetches those that a start has found. Records count as [Nowhere] only when every other
// replica has reported that it lacks them.
//
// The package knows the replicas only through [Site]. Decisions 15 to 20 of ../DESIGN.md are about it. Its tests with
// whole gateways are in ../repair*_test.go. Status fields and metrics call repaired records "mended".
package repair
