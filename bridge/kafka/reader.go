package kafka

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/transport/rpc"
)

// If a port requires TLS, the broker responds to a plaintext client with a TLS alert: record type 21, version
// 3.x, and a 2-byte payload.
const tlsAlertBytes = 7

var tlsAlert = []byte{21, 3}

// read reads the response to the oldest pending request. It is the connection's rpc.ReadFunc.
func (c *Conn) read(in *bufio.Reader, oldest func() (rpc.Call[kmsg.Response], bool)) (uint32, kmsg.Response, error) {
	if n, err := io.ReadFull(in, c.prefix[:]); err != nil {
		if n == tlsAlertBytes && bytes.HasPrefix(c.prefix[:], tlsAlert) {
			return 0, nil, ErrTLS
		}
		return 0, nil, readError(err)
	}
	call, ok := oldest()
	size := int64(binary.BigEndian.Uint32(c.prefix[:])) - 4
	id := binary.BigEndian.Uint32(c.prefix[4:])
	switch {
	case !ok:
		return 0, nil, fmt.Errorf("%w: a response without a request", ErrProtocol)
	case size < 0 || size > int64(call.MaxBytes):
		return 0, nil, fmt.Errorf("%w: response to %s of %d bytes, at most %d are accepted", ErrProtocol, call.Name, size, call.MaxBytes)
	case id != call.ID:
		return 0, nil, fmt.Errorf("%w: response with correlation id %d, want %d (%s)", ErrProtocol, id, call.ID, call.Name)
	}
	body := readBuffer(&c.scratch, int(size), kmsg.Key(call.Response.Key()))
	if _, err := io.ReadFull(in, body); err != nil {
		return 0, nil, readError(err)
	}
	if err := decode(call.Response, body); err != nil {
		return 0, nil, fmt.Errorf("%w: response to %s: %w", ErrProtocol, call.Name, err)
	}
	c.recordThrottle(call.Response)
	return id, call.Response, nil
}

// readBuffer returns a buffer for a response. Produce responses reuse scratch, because they are frequent and
// their decoded form does not refer to the buffer.
func readBuffer(scratch *[]byte, size int, key kmsg.Key) []byte {
	const maxScratch = 16 << 10
	if key != kmsg.Produce || size > maxScratch {
		return make([]byte, size)
	}
	if cap(*scratch) < size {
		*scratch = make([]byte, max(size, 1<<10))
	}
	return (*scratch)[:size]
}

func decode(resp kmsg.Response, body []byte) error {
	if av, ok := resp.(*kmsg.ApiVersionsResponse); ok {
		return readApiVersions(av, body) // its header never has tagged fields
	}
	s := scanner{b: body, flexible: resp.IsFlexible(), maxElements: maxResponseElements}
	s.skipTags()
	if s.err != nil {
		return fmt.Errorf("header tags: %w", s.err)
	}
	if err := checkResponse(resp, s.b); err != nil {
		return err
	}
	return resp.ReadFrom(s.b)
}

func (c *Conn) recordThrottle(resp kmsg.Response) {
	if t, ok := resp.(kmsg.ThrottleResponse); ok {
		if ms, after := t.Throttle(); ms > 0 && after {
			wait := min(time.Duration(ms)*time.Millisecond, MaxThrottle)
			c.throttled.Store(new(time.Now().Add(wait)))
		}
	}
}

func readError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the broker closed the connection: %w", io.ErrUnexpectedEOF)
	}
	return err
}
