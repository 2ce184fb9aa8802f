// Package export writes a gateway's records to files and imports such files into another gateway, so that an
// operator can carry records by hand where there is no network. Start with [Export] and [Import].
//
// An export is a directory:
//
//	manifest.json                        list of partitions and files
//	mqtt-0/00000000000000000042.log      batches of mqtt/0 starting at offset 42
//	mqtt-0/00000000000000107311.log      batches of mqtt/0 starting at offset 107311
//
// Each log file is a Kafka log segment: v2 record batches with their offsets and leader epochs. It can be
// read with Kafka's own tools (kafka-dump-log.sh --files …) and with `cistern dump`.
//
// The manifest is written last, so an incomplete export does not have one.
//
// An export can also move records. The exporting gateway's drain then skips them, and only the importing
// gateway sends them upstream. The manifest's state is "pending" until the drain has skipped the records, and
// "done" afterwards. A pending move can't be imported, so no record is duplicated or lost even if power fails
// in between.
//
// An import appends the records to the gateway's streams, each with message.HeaderImported. Such records are
// not delivered to MQTT subscribers. An import deliberately does not drain the export like an orphaned log,
// because such a log has no replicas, can't be read by local clients, and is only drained by its own
// gateway's uplink. The cost is that [Destination] has to search for the records of an interrupted import.
package export
