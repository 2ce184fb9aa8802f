package vm

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
)

const (
	maxConsoleBytes = 256 << 10 // how much of the most recent output is retained
	tailBytes       = 6 << 10   // how much of it is included in errors
)

// errOff is returned by await if the machine stops without having printed the text.
var errOff = errors.New("the machine is off")

// console retains the most recent output of a process and lets goroutines wait for a particular line.
type console struct {
	mu      sync.Mutex
	buf     []byte
	changed chan struct{} // closed at the next write
	off     bool          // no more output will come
}

func newConsole() *console {
	return &console{changed: make(chan struct{})}
}

// Write implements io.Writer.
func (c *console) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.buf = append(c.buf, b...)
	if over := len(c.buf) - maxConsoleBytes; over > 0 {
		c.buf = c.buf[:copy(c.buf, c.buf[over:])]
	}
	c.wake()
	return len(b), nil
}

// wake wakes all goroutines that are blocked in await. The caller must hold mu.
func (c *console) wake() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// addLine appends a message from this package to the output.
func (c *console) addLine(line string) { _, _ = c.Write([]byte(line + "\n")) }

// close marks the end of the output.
func (c *console) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.off = true
	c.wake()
}

// await waits for a complete line that contains text, and returns the first one.
func (c *console) await(ctx context.Context, text string) (string, error) {
	for {
		line, changed, off := c.search(text)
		switch {
		case line != "":
			return line, nil
		case off:
			return "", errOff
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}
}

// search returns the first complete line that contains text, or "". changed is closed at the next write.
func (c *console) search(text string) (line string, changed <-chan struct{}, off bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return lineWith(c.buf, text), c.changed, c.off
}

// lineWith returns the first complete line of b that contains text, or "".
func lineWith(b []byte, text string) string {
	at := bytes.Index(b, []byte(text))
	if at < 0 {
		return ""
	}
	end := bytes.IndexByte(b[at:], '\n')
	if end < 0 {
		return ""
	}
	start := bytes.LastIndexByte(b[:at], '\n') + 1
	return strings.TrimRight(string(b[start:at+end]), "\r")
}

// tail returns the most recent lines, up to n bytes in total.
func (c *console) tail(n int) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.buf
	if len(b) > n {
		b = b[len(b)-n:]
		if nl := bytes.IndexByte(b, '\n'); nl >= 0 {
			b = b[nl+1:]
		}
	}
	return strings.TrimSpace(strings.ReplaceAll(string(b), "\r", ""))
}
