package replica

import (
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
)

// The producer id of a Kafka client does not reach the log. The gateway that takes the client's batch replaces it
// ([ClientProducerID]):
//
//	bit 62    0. Ids of gateways have it set, and no epoch: each process has its own id
//	16 bits   a hash of the client's user, never 0
//	38 bits   the random number in the client's id
//	8 bits    the client's producer epoch. Its higher bits are added to the number
//
// So a user who sends the id of another user writes as a producer of its own, at every gateway and without any state.
// The price: one pair of users in 65,535 has the same hash. More bits for it would let two producers of one user get the
// same number, and the second one's first batch would count as repeated.
//
// Clients begin a new epoch with sequence 0 after some errors, so each epoch is a producer of its own in the table.
const (
	clientEpochBits  = 8
	clientEpochMask  = 1<<clientEpochBits - 1
	clientNumberBits = 38
	clientNumberMask = 1<<clientNumberBits - 1
	clientUserShift  = clientNumberBits + clientEpochBits
	clientUserHashes = 1<<16 - 1
	gatewayIDBit     = 1 << 62

	// clientIDShift is the position of the number in the id that the client has.
	clientIDShift = 16
)

// NewClientID returns a random producer id for a Kafka client.
func NewClientID() int64 { return (1 + rand.Int64N(clientNumberMask)) << clientIDShift }

// IsClientID reports whether a gateway can have given id to a client.
func IsClientID(id int64) bool { return id > 0 && id < gatewayIDBit && id%(1<<clientIDShift) == 0 }

// ClientProducerID returns the producer id under which the batches of a client's epoch are stored. user is "" for clients
// without one. epoch is not negative.
func ClientProducerID(user string, id int64, epoch int16) int64 {
	sum := sha256.Sum256([]byte(user))
	hash := 1 + int64(binary.BigEndian.Uint32(sum[:])%clientUserHashes)
	numbered := id>>clientIDShift<<clientEpochBits + int64(epoch)
	return hash<<clientUserShift | numbered&(1<<clientUserShift-1)
}

// clientOf returns the id and the epoch that the client of a stored producer id has. From epoch 256 on both differ.
func clientOf(stored int64) (id int64, epoch int16) {
	return (stored >> clientEpochBits & clientNumberMask) << clientIDShift, int16(stored & clientEpochMask)
}

// isClient reports whether a stored producer id is that of a Kafka client.
func isClient(id int64) bool { return id >= 1<<clientIDShift && id < gatewayIDBit }

// isNewerEpoch reports whether id and other are of one client, and other has the newer epoch.
func isNewerEpoch(id, other int64) bool {
	return id>>clientEpochBits == other>>clientEpochBits && id < other && isClient(id)
}
