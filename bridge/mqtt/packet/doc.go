// Package packet encodes and decodes the packets of MQTT 3.1, 3.1.1 and 5.0.
//
//	byte 1      type << 4 | flags
//	byte 2..5   remaining length: a varint, at most four bytes, never longer than needed
//	...         variable header (5.0: with properties), then payload
//
// A [Reader] splits a connection's byte stream into packets. Each kind of packet has its own type, such as
// [Publish], with a Decode method that validates it against the specification and an AppendTo method that
// encodes it. Decoded fields alias the Reader's buffer, so reading a PUBLISH does not allocate.
//
// The input is untrusted. A truncated, oversized or invalid packet results in an [*Error] that carries the
// MQTT 5 reason code to send to the client. Memory use grows with the bytes actually received, never with the
// length that a packet announces.
package packet
