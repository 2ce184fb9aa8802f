package quorum

import (
	"encoding/binary"
	"fmt"
	"io"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
)

// requestKind is the kind of a ProtocolQuorum request.
//
// A frame consists of a 4-byte length followed by a msgpack value. Responses can arrive in any order and
// carry the ID of their request. Fields may be added, but their keys never change. A request of an unknown
// kind gets a statusUnknownKind response.
type requestKind uint8

const (
	kindPropose requestKind = 1 // carries Change; the response has Result
	kindInvite  requestKind = 2 // carries Invite; the response is statusOK or statusRejected
	kindStatus  requestKind = 3 // the response has Applied, Last, Site and Removed
)

type responseStatus uint8

const (
	statusOK             responseStatus = 0
	statusNotLeader      responseStatus = 1 // the change was not applied
	statusUnknownOutcome responseStatus = 2
	statusRejected       responseStatus = 3
	statusUnknownKind    responseStatus = 4
)

type request struct {
	ID     uint64      `msgpack:"i"`
	Kind   requestKind `msgpack:"k"`
	WaitMS int64       `msgpack:"w,omitempty"` // how long the client will wait, in milliseconds
	Change []byte      `msgpack:"c,omitempty"`
	Invite *promise    `msgpack:"v,omitempty"`
	// Index and Term identify an entry in the client's log; see Quorum.lastCommitted.
	Index uint64 `msgpack:"x,omitempty"`
	Term  uint64 `msgpack:"t,omitempty"`
}

type response struct {
	ID      uint64           `msgpack:"i"`
	Status  responseStatus   `msgpack:"s,omitempty"`
	Detail  string           `msgpack:"d,omitempty"`
	Result  *metadata.Result `msgpack:"r,omitempty"`
	Applied uint64           `msgpack:"a,omitempty"` // index of the last entry applied
	Last    uint64           `msgpack:"l,omitempty"` // index of the last entry in the log
	// LastTerm is the term of Last.
	LastTerm uint64 `msgpack:"lt,omitempty"`
	Site     string `msgpack:"site,omitempty"`
	Voting   bool   `msgpack:"voting,omitempty"`   // it is writing a term or a vote
	Removed  bool   `msgpack:"removed,omitempty"`  // the client was removed from Site; set only by the raft leader
	Complete bool   `msgpack:"complete,omitempty"` // only with Removed: no partition has had an unclean election
	Diverged bool   `msgpack:"diverged,omitempty"` // only with Removed: the site never had the entry named in the request
}

// timeout returns the timeout for responding to r, which is at most diskTimeout.
func (r *request) timeout() time.Duration {
	if ms := r.WaitMS; ms > 0 && ms < diskTimeout.Milliseconds() {
		return time.Duration(ms) * time.Millisecond
	}
	return diskTimeout
}

// appendFrame encodes v as a frame and appends it to dst.
func appendFrame(dst []byte, v any) ([]byte, error) {
	b, err := msgpack.Marshal(v)
	if err != nil {
		return nil, err
	}
	if len(b) > maxFrameBytes {
		return nil, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(b))
	}
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(b))), b...), nil
}

// readFrame reads one frame into v. It validates the length before allocating memory.
func readFrame(r io.Reader, v any) error {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 || n > maxFrameBytes {
		return fmt.Errorf("frame of %d bytes, want 1 to %d", n, maxFrameBytes)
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
