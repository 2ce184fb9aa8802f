// Package slowlink provides a rate-limited connection for tests.
package slowlink

import (
	"net"
	"time"
)

// Conn is a connection that reads and writes at most BytesPerSecond, in TCP-sized segments.
type Conn struct {
	net.Conn
	BytesPerSecond int
}

const segmentBytes = 1400

func (c Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), segmentBytes)])
	c.wait(n)
	return n, err
}

func (c Conn) Write(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		segment := b[n:min(len(b), n+segmentBytes)]
		c.wait(len(segment))
		var written int
		written, err = c.Conn.Write(segment)
		n += written
	}
	return n, err
}

func (c Conn) wait(bytes int) {
	time.Sleep(time.Duration(bytes) * time.Second / time.Duration(c.BytesPerSecond))
}
