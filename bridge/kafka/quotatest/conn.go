package quotatest

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type listener struct {
	net.Listener
	quotas *Quotas
}

func (l listener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{Conn: nc, quotas: l.quotas, in: bufio.NewReader(nc), rest: &bytes.Reader{}, closed: make(chan struct{})}, nil
}

// conn is the broker's end of a connection. It relies on kfake writing each response in one call.
type conn struct {
	net.Conn
	quotas    *Quotas
	closed    chan struct{}
	closeOnce sync.Once

	in   *bufio.Reader // used only by Read
	rest io.Reader     // what is left of the current request; used only by Read

	mutedUntil time.Time // used only by Write

	mu      sync.Mutex
	pending []request
}

// request is a request that awaits its response.
type request struct {
	kmsg.Request // only Fetch and AlterClientQuotas are decoded
	correlation  int32
	clientID     string
	bytes        int
}

const (
	sizeBytes = 4
	// fixedHeaderBytes covers a request's size, key, version and correlation ID, and the length of its client ID.
	fixedHeaderBytes = sizeBytes + 10
)

func (c *conn) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (c *conn) Read(p []byte) (int, error) {
	for {
		if n, err := c.rest.Read(p); n > 0 || err != io.EOF {
			return n, err
		}
		if err := c.nextRequest(); err != nil {
			return 0, err
		}
	}
}

// nextRequest inspects the next request, and sets c.rest to it.
func (c *conn) nextRequest() error {
	header, err := c.in.Peek(fixedHeaderBytes)
	if err == nil {
		clientIDBytes := max(0, int16(binary.BigEndian.Uint16(header[fixedHeaderBytes-2:])))
		header, err = c.in.Peek(fixedHeaderBytes + int(clientIDBytes))
	}
	if err != nil {
		return err
	}
	fields := kbin.Reader{Src: header}
	r := request{bytes: sizeBytes + int(fields.Int32()), Request: kmsg.RequestForKey(fields.Int16()), clientID: string(header[fixedHeaderBytes:])}
	if r.Request == nil || r.bytes < len(header) {
		return kbin.ErrNotEnoughData
	}
	r.SetVersion(fields.Int16())
	r.correlation = fields.Int32()
	c.rest = io.LimitReader(c.in, int64(r.bytes))
	switch req := r.Request.(type) {
	case *kmsg.FetchRequest:
		err = c.edit(&r, func() {
			if limit := c.quotas.limit(quota{r.clientID, ConsumerByteRate}); limit > 0 { // more would always be throttled
				req.MaxBytes = int32(min(float64(req.MaxBytes), limit*minWindow.Seconds()))
			}
		})
	case *kmsg.AlterClientQuotasRequest:
		err = c.edit(&r, func() { c.quotas.alter(req) })
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = append(c.pending, r)
	return err
}

// edit decodes the request in c.rest into r, calls change, and encodes it again.
func (c *conn) edit(r *request, change func()) error {
	frame, err := io.ReadAll(c.rest)
	if err != nil {
		return err
	}
	body := kbin.Reader{Src: frame}
	body.Span(fixedHeaderBytes + len(r.clientID))
	if r.IsFlexible() {
		kmsg.SkipTags(&body)
	}
	if err := r.ReadFrom(body.Src); err != nil {
		return err
	}
	change()
	c.rest = bytes.NewReader(kmsg.NewRequestFormatter(kmsg.FormatterClientID(r.clientID)).AppendRequest(nil, r.Request, r.correlation))
	return nil
}

func (q *Quotas) alter(req *kmsg.AlterClientQuotasRequest) {
	for _, entry := range req.Entries {
		if req.ValidateOnly || len(entry.Entity) != 1 || entry.Entity[0].Type != "client-id" {
			continue
		}
		clientID := Default
		if name := entry.Entity[0].Name; name != nil {
			clientID = *name
		}
		for _, op := range entry.Ops {
			if op.Remove {
				op.Value = 0
			}
			q.Set(clientID, op.Key, op.Value)
		}
	}
}

func (c *conn) Write(frame []byte) (int, error) {
	if muted := time.Until(c.mutedUntil); muted > 0 {
		select {
		case <-time.After(muted):
		case <-c.closed:
			return 0, net.ErrClosed
		}
	}
	r := c.takeRequest(int32(binary.BigEndian.Uint32(frame[sizeBytes:])))
	throttle := c.quotas.charge(&r, len(frame))
	if throttle == 0 {
		return c.Conn.Write(frame)
	}
	c.mutedUntil = time.Now().Add(throttle)
	throttled, err := throttleResponse(&r, frame, throttle)
	if err == nil {
		_, err = c.Conn.Write(throttled)
	}
	return len(frame), err
}

// takeRequest returns the request that a response is for, and forgets earlier ones, which got none.
func (c *conn) takeRequest(correlation int32) request {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		r := c.pending[0]
		c.pending = c.pending[1:]
		if r.correlation == correlation {
			return r
		}
	}
}

// charge counts a request and its response against the client's quotas, and returns the throttle time.
func (q *Quotas) charge(r *request, responseBytes int) time.Duration {
	if key := kmsg.Key(r.Key()); key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate {
		return 0
	}
	throttle := min(q.record(quota{r.clientID, RequestPercentage}, 100*requestTime.Seconds()), sampleLength)
	switch kmsg.Key(r.Key()) {
	case kmsg.Produce:
		throttle = max(throttle, q.record(quota{r.clientID, ProducerByteRate}, float64(r.bytes)))
	case kmsg.Fetch:
		fetched := quota{r.clientID, ConsumerByteRate}
		if throttle = max(throttle, q.record(fetched, float64(responseBytes))); throttle > 0 {
			q.record(fetched, -float64(responseBytes))
		}
	}
	return throttle
}

// throttleResponse returns the frame that a client over its quota gets instead of the given one.
func throttleResponse(r *request, frame []byte, throttle time.Duration) ([]byte, error) {
	resp := r.ResponseKind()
	headerBytes := sizeBytes + 4
	if resp.IsFlexible() && kmsg.Key(resp.Key()) != kmsg.ApiVersions {
		headerBytes++ // no tagged fields
	}
	if err := resp.ReadFrom(frame[headerBytes:]); err != nil {
		return nil, err
	}
	if resp, ok := resp.(kmsg.SetThrottleResponse); ok {
		resp.SetThrottle(int32(throttle.Milliseconds()))
	}
	if fetch, ok := resp.(*kmsg.FetchResponse); ok {
		fetch.Topics = nil
		if r.Request.(*kmsg.FetchRequest).SessionEpoch <= 0 { // a throttled request creates no session
			fetch.SessionID = 0
		}
	}
	frame = resp.AppendTo(bytes.Clone(frame[:headerBytes]))
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-sizeBytes))
	return frame, nil
}
