package packet

import "fmt"

// Limits imposed by the protocol and by this package.
const (
	MaxRemainingLength = 268_435_455 // the largest four-byte varint
	MaxStringBytes     = 65_535      // a string or binary field has a 16-bit length
	MaxPacketIDs       = 65_535      // packet IDs that one side may have in use at a time
	MaxUserProperties  = 128         // user properties per packet; our own limit
)

// Version is the protocol level of a CONNECT.
type Version byte

// The supported versions.
const (
	V31  Version = 3
	V311 Version = 4
	V5   Version = 5
)

// bridgeBit is set in the protocol level by Mosquitto bridges that use MQTT 3.1 or 3.1.1.
const bridgeBit Version = 0x80

// String returns the version's usual name.
func (v Version) String() string {
	switch v {
	case V31:
		return "3.1"
	case V311:
		return "3.1.1"
	case V5:
		return "5.0"
	}
	return fmt.Sprintf("level %d", byte(v))
}

// Type is a control packet type.
type Type byte

// The control packet types.
const (
	TypeConnect Type = iota + 1
	TypeConnack
	TypePublish
	TypePuback
	TypePubrec
	TypePubrel
	TypePubcomp
	TypeSubscribe
	TypeSuback
	TypeUnsubscribe
	TypeUnsuback
	TypePingreq
	TypePingresp
	TypeDisconnect
	TypeAuth
)

var typeNames = [16]string{
	"reserved", "CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP",
	"SUBSCRIBE", "SUBACK", "UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH",
}

// String returns the type's name as it appears in the specification.
func (t Type) String() string { return typeNames[t&15] }

// Header is the fixed header that starts every packet (MQTT 5, section 2.1.1).
type Header struct {
	Type   Type
	Flags  byte
	Length int // remaining length: bytes after the fixed header

	// Truncated is set if the packet was too large and the body holds only its first part; see [Reader.Truncate].
	Truncated bool
}

// PUBLISH flags in the fixed header.
const (
	flagRetain = 1 << 0
	flagQoS    = 3 << 1
	FlagDup    = 1 << 3 // the client has sent the message before
)

// ParseHeader parses the fixed header at the start of b. It returns the header's size, or 0 if b does not
// hold a complete header. It returns an [*Error] if the flags or the remaining length are invalid.
func ParseHeader(b []byte) (Header, int, error) {
	if len(b) == 0 {
		return Header{}, 0, nil
	}
	h := Header{Type: Type(b[0] >> 4), Flags: b[0] & 15}
	if err := h.checkFlags(); err != nil {
		return h, 0, err
	}
	length, n, ok := parseVarint(b[1:])
	if !ok {
		return h, 0, malformed("the remaining length is not a varint of one to four bytes")
	}
	if n == 0 {
		return h, 0, nil
	}
	h.Length = int(length)
	return h, 1 + n, nil
}

func (h Header) checkFlags() error {
	switch h.Type {
	case 0:
		return malformed("packet type 0 is reserved (Kafka clients need the port in [kafka])")
	case TypePublish:
		return checkPublishFlags(h.Flags)
	case TypePubrel, TypeSubscribe, TypeUnsubscribe:
		if h.Flags&^FlagDup != 2 {
			return errRequestFlags
		}
	default:
		if h.Flags != 0 {
			return malformed("reserved flags must be 0")
		}
	}
	return nil
}

var errRequestFlags = malformed("reserved flags of PUBREL, SUBSCRIBE and UNSUBSCRIBE must be 0010")

// CheckVersion returns an [*Error] if the header has a flag that only MQTT 3.1 allows and v is another
// version. That flag is DUP on a retransmitted PUBREL, SUBSCRIBE or UNSUBSCRIBE.
func (h Header) CheckVersion(v Version) error {
	if h.Type != TypePublish && h.Flags&FlagDup != 0 && v != V31 {
		return errRequestFlags
	}
	return nil
}

func checkPublishFlags(flags byte) error {
	switch {
	case flags&flagQoS == flagQoS:
		return malformed("QoS 3 does not exist")
	case flags&(flagQoS|FlagDup) == FlagDup:
		return malformed("DUP is set on a QoS 0 PUBLISH")
	}
	return nil
}

// appendHeader appends a fixed header to dst.
func appendHeader(dst []byte, t Type, flags byte, length int) []byte {
	return appendVarint(append(dst, byte(t)<<4|flags), uint32(length))
}
