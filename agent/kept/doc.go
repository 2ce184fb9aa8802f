// Package kept holds the records that wait for an operator, who either sends or deletes them: the [Messages] that the site
// has rejected but had to acknowledge, and the dead [Letters] that the upstream has rejected.
//
// Each kind is a queue: a stream that has a replica on every gateway, and whose records never expire. A table says how far
// the operator has dealt with them, and each gateway releases what lies before that. So all gateways have the same queues,
// and any of them can continue a retry.
//
//	device, bridge ─▶ Messages ──retry──▶ their streams ─▶ drain ─▶ upstream
//	                                                        │  ▲
//	                                                        ▼  │ retry
//	                                                       Letters
//
// The two differ in where a retry takes them. A rejected message has never been in a stream, so it is appended to one
// (retry.go). A dead letter has, and consumers on site have read it, so it goes straight to the drain (resend.go).
//
// A gateway can also have such records to itself: in logs that it has brought from another site, or that 0.10.0 has left. It
// copies them to the site's queues (import.go).
package kept
