// Package downlink brings orders from the centre to the devices of a site, and receipts back. Begin with [Downlink].
//
//	centre ─▶ Source ─▶ Inbox ─▶ orders stream ─▶ subscribers at any gateway
//	                                   │                      │ PUBACK
//	                                   ▼                      ▼
//	                                ledger ◀──────────▶ receipts stream ─▶ drain ─▶ centre
//
// An order is an MQTT message. On site it is an ordinary record of metadata.OrdersStream, so sessions, retained messages and
// access rules hold for it. A receipt is an ordinary record of metadata.ReceiptsStream.
//
// # Once
//
// Each record of the orders stream has its [Origin] in a header. So the position at the centre is stored with the order, in one
// commit. A reader finds it at the end of the stream, and appends only if the stream still ends there: see batch.Conditional.
// It does not matter which gateway reads, or whether two do.
//
// An order that is refused or has expired becomes a record too, with a key that begins with $ and the reason as its value.
// Subscribers never get such a record.
//
// # The ledger
//
// One gateway keeps the ledger: the leader of its table. It follows both streams, and writes the receipts that no delivery
// causes: stored, refused, expired. The table has the orders that wait for a delivery, and a checkpoint. The checkpoint has the
// positions at the centre as well, since retention deletes the orders that had them.
//
// # Decisions and their price
//
//   - The gateway that drains the receipts reads the orders. The site already moves that task to a gateway with a working
//     uplink. So only gateways with a replica of that stream read.
//   - Receipts are written before the checkpoint, so a crash may repeat some. A receipt for a delivery is lost if its gateway
//     fails in the moment after the PUBACK. Usually the device then gets the order again, and confirms it again.
//   - An order with an expiry waits while the time is not known, and so do the orders behind it. A door that opens hours late
//     is worse. At the centre it is refused after five minutes; on site it waits until it has certainly expired. So a site
//     that never learns the time gets only orders without an expiry.
//   - Orders don't pin flash. They share segments with all other records, so one order for a dead device would keep megabytes.
//     An order that retention deletes gets the receipt "expired".
//   - The site has one queue of orders. A slow device does not delay the others, since each session has its own position.
package downlink
