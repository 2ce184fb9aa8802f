// Package operations tests that every acknowledged record reaches the upstream exactly once and in order
// while operators clone, erase, swap and restore disks, rename gateways, move them between sites, or restore
// and replace the upstream. In between, gateways lose power and the uplink is cut.
//
// Each seed yields a random sequence of such operations on real gateway processes, while devices publish to
// every gateway. Each site with three or more gateways is then shut down and must acknowledge and drain
// records with one gateway missing. Finally, all gateways are started and connected, and must drain all
// records.
//
// A record may be missing, duplicated or late only under an exception in docs/guarantees.md whose cause
// affected that particular record, and duplicated only if a gateway warned about its offset; see
// oracle_test.go. To determine this, the test reads all logs on the disks, and searches for the bytes of
// every record before and after each destructive operation. A gateway that could know of a loss must not
// claim in its health summary that all data is safe; see summary_test.go. The records' IDs and the findings of
// `cistern verify` must agree with the disks; see verify_test.go.
//
//	go test -tags e2e ./cross/e2e/operations    12 seeds
//	make verify CHECKS=operations               the same, with power cuts that lose unsynced data
//	make explore CHECKS=operations              new seeds, with such power cuts
//
// To reproduce a failed seed, use the command that it prints. To run your own steps:
//
//	CISTERN_OPERATIONS_STEPS='copy-disk a b; records 20' go test -tags e2e -run TestSteps -v ./cross/e2e/operations
//
// Other environment variables:
//
//	CISTERN_OPERATIONS_BASE      first seed
//	CISTERN_OPERATIONS_SEEDS     number of seeds
//	CISTERN_OPERATIONS_DISKS=1   power cuts lose unsynced data (needs root)
//	CISTERN_OPERATIONS_LIMIT     timeout of a step in seconds
//	CISTERN_OPERATIONS_SHRINK=1  remove the steps that are not needed for a fault
//	CISTERN_OPERATIONS_LOGS=1    print the output of all gateways after a fault
//
// Start reading at the list of operations in steps_test.go.
package operations
