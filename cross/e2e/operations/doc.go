// Package operations tests that every confirmed record reaches the centre, once and in order,
// when operators copy, erase, swap and restore cards, rename gateways, move them between
// sites, or restore and replace the centre. In between, gateways lose power and the uplink is cut.
//
// Each seed gives a random sequence of such operations on real gateway processes, while
// devices publish to every gateway. Then each site of three or more is shut down, and has to
// acknowledge and drain records without one of its gateways. At the end all gateways are started
// and connected, and must drain all records.
//
// A record may be missing, duplicated or late only under an exception of docs/guarantees.md whose
// cause has affected that very record, and duplicated only if a gateway has warned of its offset:
// see oracle_test.go. To find out, the test reads all logs on the disks, and searches for the bytes
// of all records before and after each operation that destroys some. A gateway that could know of a
// loss must not say in its health summary that all is safe: see summary_test.go.
//
//	go test ./cross/e2e/operations    12 fixed seeds
//	make operations               300 new seeds, with power cuts that lose unsynced data
//
// To repeat a failed seed, use the command that it prints. For other steps:
//
//	CISTERN_OPERATIONS_STEPS='copy-card a b; records 20' go test -run TestSteps -v ./cross/e2e/operations
//
// Other environment variables:
//
//	CISTERN_OPERATIONS_BASE      first seed, or "fresh" for a random one
//	CISTERN_OPERATIONS_SEEDS     number of seeds
//	CISTERN_OPERATIONS_LIMIT     timeout of a step in seconds
//	CISTERN_OPERATIONS_SHRINK=1  remove the steps that are not needed for a fault
//	CISTERN_OPERATIONS_LOGS=1    print the output of all gateways after a fault
//
// Begin with the list of operations in steps_test.go.
package operations
