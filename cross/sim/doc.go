// Package sim is a deterministic simulator that tests the replication protocol under random faults.
//
// It runs the production code (replica.Partition, controller.Apply and Decide, forward.Queue) in a single
// goroutine against a simulated clock, network, quorum and disks. All randomness comes from one seed, so the
// same seed always produces the same run. A simulated minute takes about ten milliseconds.
//
// A run has one to five gateways and one partition. Devices publish while gateways crash, pause or have their
// disks replaced; while messages are lost, duplicated, delayed and reordered; and while power cuts discard
// unsynced data. A follower may learn of its own sync late, even after it has become the leader.
//
//	devices ─ forward.Queue ─┐
//	                         ├─ gateway ─ disk
//	      replica.Partition ─┘     │
//	                            network
//	                               │
//	                            quorum: controller.Apply, Decide
//
// The kinds of faults and their frequency vary from seed to seed. After the faults, the site may be shut
// down, and a minority of the gateways stays dead; the others must acknowledge new batches within a time
// limit (availability_test.go). At the end of a run, all faults are repaired. All replicas must then be in
// sync, and all batches acknowledged, within a time limit.
//
// Throughout the run, a checker verifies the invariants on all gateways; see the checker type. TestMutants
// tests the simulator itself: it disables the rules of the protocol one at a time, and the checker must find
// a violation in each case.
//
//	go test ./cross/sim                                       200 seeds, and testdata/seeds
//	CISTERN_SIM_SEEDS=10000 go test ./cross/sim               10,000 seeds
//	make explore CHECKS=sim-replication DURATION=15m          new seeds
//	CISTERN_SIM_SEED=7 go test -run TestSeed -v ./cross/sim   one seed, with every step
//
// Raft and the on-disk format are not simulated; they are tested in gossip/quorum and segstore. Package
// fullstack simulates whole gateways.
//
// Start with Run in run_test.go.
package sim
