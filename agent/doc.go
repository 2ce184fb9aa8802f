// Package agent runs one gateway in one process. It opens the parts that the configuration asks for, connects them,
// serves devices and operators, and stops the parts in order. run.go is the table of contents, and open.go has the wiring.
//
// Four parts are packages of their own: site (membership, and the owner of the logs), centre (uplink and quarantine), report
// (status and warnings) and trial (new settings and versions). They get functions and small interfaces. None of them imports this
// package or another of the four.
//
// The parts start and stop in this order (package part has the complete shutdown order):
//
//	start   journal ▶ site ▶ tables ▶ drain ▶ reports ▶ status ▶ Kafka and MQTT servers ▶ external brokers
//	stop    external brokers ▶ servers ▶ last commit ▶ drain ▶ leaderships ▶ tables ▶ replicas ▶ journal ▶ quorum
//
// So no part calls one that has stopped. The MQTT server takes no more messages, and waits until the journal has
// committed the last ones. The drain waits for the centre's answers, and saves its cursors in the journal.
//
// # Power failure and button
//
// The agent also stops when the board reports a power failure, or its button is held (stop.go). It commits and
// confirms the records that have arrived, hands over the partitions that it leads, and closes the journal. After a
// power failure each part has only a fraction of a second for that.
//
// The process goes on with all files closed until the power is back, or the button is held again (board.go). Then it
// executes its program again, since a part that hung may still run. The package's service can switch the
// computer off meanwhile.
//
// Faults of the board itself are only warnings.
//
// # Goroutines
//
// The supervisor runs each part in a goroutine until the part's context ends. If a part ends earlier, the agent stops
// all others and returns its error.
package agent
