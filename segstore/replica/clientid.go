package replica

import (
	cryptorand "crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
)

// A Kafka client's producer ID is never written to the log as is. The gateway that accepts the batch replaces
// it with an ID of the following form (see [ClientProducerID]):
//
//	bit 62    0; set only in gateway IDs, which need no epoch because every process has its own ID
//	16 bits   a hash of the client's user name, never 0
//	38 bits   the random number from the client's ID
//	8 bits    the client's producer epoch; any higher bits are added to the random number
//
// A user who sends another user's ID therefore writes as a separate producer. This works on every gateway
// without any shared state. The trade-off is that one in 65,535 pairs of users has the same hash. A longer
// hash would leave fewer random bits, so two producers of the same user could draw the same number, and the
// second one's first batch would be mistaken for a duplicate.
//
// After some errors, clients start a new epoch at sequence 0, so the producer table treats each epoch as a
// separate producer.
const (
	clientEpochBits  = 8
	clientEpochMask  = 1<<clientEpochBits - 1
	clientNumberBits = 38
	clientNumberMask = 1<<clientNumberBits - 1
	clientUserShift  = clientNumberBits + clientEpochBits
	clientUserHashes = 1<<16 - 1
	gatewayIDBit     = 1 << 62

	// clientIDShift is the bit position of the random number in the ID that is given to the client.
	clientIDShift = 16
)

// NewGatewayID returns a random producer ID for a gateway's own batches. It has 62 random bits, and differs from
// every client's.
func NewGatewayID() int64 {
	var b [8]byte
	_, _ = cryptorand.Read(b[:]) // never fails
	return int64(binary.BigEndian.Uint64(b[:])>>2 | gatewayIDBit)
}

// NewClientID returns a random producer ID for a Kafka client.
func NewClientID() int64 { return (1 + rand.Int64N(clientNumberMask)) << clientIDShift }

// IsClientID reports whether id could have been returned by [NewClientID].
func IsClientID(id int64) bool { return id > 0 && id < gatewayIDBit && id%(1<<clientIDShift) == 0 }

// ClientProducerID returns the producer ID under which a client's batches from the given epoch are stored.
// user is empty for anonymous clients. epoch must not be negative.
func ClientProducerID(user string, id int64, epoch int16) int64 {
	sum := sha256.Sum256([]byte(user))
	hash := 1 + int64(binary.BigEndian.Uint32(sum[:])%clientUserHashes)
	numbered := id>>clientIDShift<<clientEpochBits + int64(epoch)
	return hash<<clientUserShift | numbered&(1<<clientUserShift-1)
}

// decodeClientID converts a stored producer ID back to the client's ID and epoch. For epochs of 256 and above, both
// results differ from what the client sent.
func decodeClientID(stored int64) (id int64, epoch int16) {
	return (stored >> clientEpochBits & clientNumberMask) << clientIDShift, int16(stored & clientEpochMask)
}

// isClient reports whether a stored producer ID belongs to a Kafka client.
func isClient(id int64) bool { return id >= 1<<clientIDShift && id < gatewayIDBit }

// isNewerEpoch reports whether id and other belong to the same client and other has the newer epoch.
func isNewerEpoch(id, other int64) bool {
	return id>>clientEpochBits == other>>clientEpochBits && id < other && isClient(id)
}
