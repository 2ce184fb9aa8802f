package kafka

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// readBufferBytes is the size of a connection's read buffer. It fits many responses to Produce. The rest of a
// larger message is read without the buffer.
const readBufferBytes = 4 << 10

// A broker answers a client without TLS with an alert, if its port requires TLS: type 21, version 3.x, 2 bytes.
const tlsAlertBytes = 7

var tlsAlert = []byte{21, 3}

// read is the connection's reader. When the connection ends, it fails all pending requests.
func (c *Conn) read() {
	c.fail(c.readAll())
	c.mu.Lock()
	pending, err := c.pending, c.err
	c.pending = nil
	c.mu.Unlock()
	for _, p := range pending {
		p.done(nil, err)
	}
	close(c.closed)
}

// readAll reads responses, and calls done for each, until an error.
func (c *Conn) readAll() error {
	in := bufio.NewReaderSize(c.nc, readBufferBytes)
	var scratch []byte
	var prefix [8]byte // size, correlation id
	for {
		if n, err := io.ReadFull(in, prefix[:]); err != nil {
			if n == tlsAlertBytes && bytes.HasPrefix(prefix[:], tlsAlert) {
				return ErrTLS
			}
			return readError(err)
		}
		p, err := c.oldest()
		if err != nil {
			return err
		}
		name := kmsg.Key(p.resp.Key()).Name()
		size := int64(binary.BigEndian.Uint32(prefix[:])) - 4
		if size < 0 || size > int64(p.sizeMax) {
			return fmt.Errorf("%w: response to %s of %d bytes, at most %d are accepted", ErrProtocol, name, size, p.sizeMax)
		}
		if id := int32(binary.BigEndian.Uint32(prefix[4:])); id != p.correlation {
			return fmt.Errorf("%w: response with correlation id %d, want %d (%s)", ErrProtocol, id, p.correlation, name)
		}
		body := readBuffer(&scratch, int(size), kmsg.Key(p.resp.Key()))
		if _, err := io.ReadFull(in, body); err != nil {
			return readError(err)
		}
		if err := decode(p.resp, body); err != nil {
			return fmt.Errorf("%w: response to %s: %w", ErrProtocol, name, err)
		}
		c.pop(p.resp)
		p.done(p.resp, nil)
	}
}

// readBuffer returns memory for a response. Responses to Produce share scratch: they are frequent, and a
// decoded one does not refer to it.
func readBuffer(scratch *[]byte, size int, key kmsg.Key) []byte {
	const scratchMax = 16 << 10
	if key != kmsg.Produce || size > scratchMax {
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
	s := scanner{b: body, flexible: resp.IsFlexible(), elementsMax: responseElementsMax}
	s.skipTags()
	if s.err != nil {
		return fmt.Errorf("tags of the header: %w", s.err)
	}
	if err := checkResponse(resp, s.b); err != nil {
		return err
	}
	return resp.ReadFrom(s.b)
}

// oldest returns the request to which the next response belongs.
func (c *Conn) oldest() (pending, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) == 0 {
		return pending{}, fmt.Errorf("%w: a response without a request", ErrProtocol)
	}
	return c.pending[0], nil
}

// pop removes the oldest request after its response.
func (c *Conn) pop(resp kmsg.Response) {
	if t, ok := resp.(kmsg.ThrottleResponse); ok {
		if ms, after := t.Throttle(); ms > 0 && after {
			wait := min(time.Duration(ms)*time.Millisecond, ThrottleMax)
			c.throttled.Store(time.Now().Add(wait).UnixNano())
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending[0] = pending{}
	c.pending = c.pending[1:]
	var deadline time.Time // zero for none: an idle connection stays open
	if len(c.pending) > 0 {
		deadline = c.pending[0].deadline
	}
	c.nc.SetReadDeadline(deadline)
}

func readError(err error) error {
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return ErrTimeout
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("the broker closed the connection: %w", io.ErrUnexpectedEOF)
	}
	return err
}
