package quorum

import (
	"encoding/binary"
	"fmt"
	"io"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
)

// requestKind is the kind of a request of ProtocolQuorum.
//
// A frame of this protocol has its length (4 bytes), then msgpack. Answers come in any
// order and have the ID of their request. Fields are added and never renamed. A request
// of an unknown kind is answered with statusUnknownKind.
type requestKind uint8

const (
	kindPropose requestKind = 1 // Change; answered with Result
	kindInvite  requestKind = 2 // Invite; answered with statusOK or statusRefused
	kindStatus  requestKind = 3 // answered with Applied, Last, Site and Removed
)

type answerStatus uint8

const (
	statusOK             answerStatus = 0
	statusNotLeader      answerStatus = 1 // the change was not made
	statusUnknownOutcome answerStatus = 2
	statusRefused        answerStatus = 3
	statusUnknownKind    answerStatus = 4
)

type request struct {
	ID     uint64      `msgpack:"i"`
	Kind   requestKind `msgpack:"k"`
	WaitMS int64       `msgpack:"w,omitempty"` // how long the client waits
	Change []byte      `msgpack:"c,omitempty"`
	Invite *promise    `msgpack:"v,omitempty"`
	// Index and Term identify an entry of the client's log; see Quorum.lastCommitted.
	Index uint64 `msgpack:"x,omitempty"`
	Term  uint64 `msgpack:"t,omitempty"`
}

type answer struct {
	ID      uint64           `msgpack:"i"`
	Status  answerStatus     `msgpack:"s,omitempty"`
	Detail  string           `msgpack:"d,omitempty"`
	Result  *metadata.Result `msgpack:"r,omitempty"`
	Applied uint64           `msgpack:"a,omitempty"` // index of the last entry applied
	Last    uint64           `msgpack:"l,omitempty"` // index of the last entry in the log
	// LastTerm is the term of Last.
	LastTerm uint64 `msgpack:"lt,omitempty"`
	Site     string `msgpack:"site,omitempty"`
	Removed  bool   `msgpack:"gone,omitempty"`  // the client was removed from Site; only set by the raft leader
	Complete bool   `msgpack:"all,omitempty"`   // with Removed: no partition has had an unclean election
	Diverged bool   `msgpack:"other,omitempty"` // with Removed: the site never had the entry in the request
}

// wait returns the time limit for answering r, at most forwardTimeoutMax.
func (r *request) wait() time.Duration {
	if ms := r.WaitMS; ms > 0 && ms < forwardTimeoutMax.Milliseconds() {
		return time.Duration(ms) * time.Millisecond
	}
	return forwardTimeoutMax
}

// appendFrame appends the frame of v to dst.
func appendFrame(dst []byte, v any) ([]byte, error) {
	b, err := msgpack.Marshal(v)
	if err != nil {
		return nil, err
	}
	if len(b) > frameBytesMax {
		return nil, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(b))
	}
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(b))), b...), nil
}

// readFrame reads one frame into v. It checks the length before it allocates memory.
func readFrame(r io.Reader, v any) error {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 || n > frameBytesMax {
		return fmt.Errorf("frame of %d bytes, allowed are 1 to %d", n, frameBytesMax)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	if err := msgpack.Unmarshal(b, v); err != nil {
		return fmt.Errorf("frame of %d bytes: %w", n, err)
	}
	return nil
}
