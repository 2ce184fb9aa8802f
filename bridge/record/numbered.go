package record

import (
	"bytes"
	"slices"
	"strconv"

	"cistern/segstore/batch"
)

// Numbered identifies one of a client's QoS 2 messages. The client reuses the packet ID after PUBCOMP, but
// the number is never reused.
type Numbered struct {
	PacketID uint16
	Number   uint32
}

// appendID appends the value of headerID: the packet ID, a dot, and the number in hexadecimal.
func appendID(dst []byte, id uint16, number uint32) []byte {
	dst = append(strconv.AppendUint(dst, uint64(id), 10), '.')
	return strconv.AppendUint(dst, uint64(number), 16)
}

// ParseNumbered returns the identity of a record's QoS 2 message. ok is false if the record has none or is from
// another client.
func ParseNumbered(r *batch.Record, client string) (n Numbered, ok bool) {
	isClient := false
	for i := range r.Headers {
		switch h := &r.Headers[i]; h.Key {
		case HeaderClient:
			isClient = string(h.Value) == client
		case headerID:
			id, number, _ := bytes.Cut(h.Value, []byte{'.'})
			a, err := strconv.ParseUint(string(id), 10, 16)
			b, err2 := strconv.ParseUint(string(number), 16, 32)
			n = Numbered{uint16(a), uint32(b)}
			ok = err == nil && err2 == nil
		}
	}
	return n, ok && isClient
}

// IsNumbered reports whether a record carries a QoS 2 message identity, from any client.
func IsNumbered(r *batch.Record) bool {
	has := func(name string) bool {
		return slices.ContainsFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == name })
	}
	return has(headerID) && has(HeaderClient)
}
