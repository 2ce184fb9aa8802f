// Package broker serves the Kafka protocol to clients on site: kcat, client libraries, Connect, MirrorMaker. A topic
// is a stream. Begin with [Server].
//
//	client ──▶ kafka.Server ──▶ fetch ─────▶ sitelog.Log: committed records, from here or from another gateway
//	                        ├─▶ produce ───▶ the partition's leader, as for MQTT
//	                        ├─▶ metadata, … metadata.Image
//	                        └─▶ groups ────▶ group.Coordinator, here or at another gateway
//
// # Any gateway serves every request
//
// Metadata responses name the leaders of the partitions, as in Kafka, so that most requests need no hop. But a client
// may be able to reach one gateway only: through a tunnel, a forwarded port, or because the others have no address
// for clients. So each gateway answers requests for all partitions and groups. For partitions whose leader has no
// address that the client can use, a gateway names itself.
//
// # Records are checked, not sent from the file
//
// Each batch is read into memory, and its checksum is checked before it leaves. So a reader never gets a bit that has changed on
// flash, but the copy of another replica. Price: two copies and a CRC of each byte, where Apache Kafka calls sendfile.
// Readers that keep all processors busy are slower than with Kafka. A single one gets its next records read ahead.
package broker
