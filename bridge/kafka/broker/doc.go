// Package broker serves the Kafka protocol to local clients such as kcat, client libraries, Kafka Connect and
// MirrorMaker. Each stream appears as a Kafka topic. Start reading at [Server].
//
//	client ──▶ kafka.Server ──▶ fetch ─────▶ sitelog.Log: committed records, local or from another gateway
//	                        ├─▶ produce ───▶ the partition's leader, as for MQTT
//	                        ├─▶ metadata, … metadata.Image
//	                        └─▶ groups ────▶ group.Coordinator, local or on another gateway
//
// # Any gateway can serve any request
//
// As in Kafka, Metadata responses name each partition's leader, so most requests need no extra hop. However,
// a client may be able to reach only one gateway, because it connects through a tunnel or a forwarded port,
// or because the other gateways have no client address. Every gateway therefore serves requests for all
// partitions and groups, and advertises itself as the leader of any partition whose real leader has no
// address that the client can use.
//
// # Records are verified before they are sent
//
// Each batch is read into memory and its checksum is verified before it is sent. If a batch is corrupt on
// disk, the consumer receives another replica's copy instead. This costs two copies and a CRC pass over every
// byte, where Apache Kafka uses sendfile, so consumers that saturate all CPUs are slower than with Kafka. A
// single consumer benefits from read-ahead.
package broker
