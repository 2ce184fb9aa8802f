package kafkasink

import (
	"encoding/binary"
	"fmt"
	"net"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// pause stops a gateway at a request and lets it continue later, like SIGSTOP and SIGCONT. Until then, all
// its reads and writes block.
type pause struct {
	key    kmsg.Key      // type of the request
	nth    int           // number of the request among those of its type, from 1
	after  bool          // pause after the request is written, not before
	begun  chan struct{} // closed when the pause begins
	resume chan struct{} // closed by the test to end the pause

	mu   sync.Mutex
	seen int // requests of this type
}

func newPause(key kmsg.Key, nth int, after bool) *pause {
	return &pause{key: key, nth: nth, after: after, begun: make(chan struct{}), resume: make(chan struct{})}
}

func (p *pause) wrap(nc net.Conn) net.Conn { return &pausedConn{nc, p} }

// wait blocks during the pause.
func (p *pause) wait() {
	select {
	case <-p.begun:
		<-p.resume
	default:
	}
}

// isRequest reports whether b is a request of this type.
func isRequest(b []byte, key kmsg.Key) bool {
	return len(b) >= 6 && kmsg.Key(binary.BigEndian.Uint16(b[4:])) == key
}

// beginsAt reports whether the pause begins at this request.
func (p *pause) beginsAt(request []byte) bool {
	if !isRequest(request, p.key) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen++
	return p.seen == p.nth
}

type pausedConn struct {
	net.Conn
	p *pause
}

func (c *pausedConn) Write(b []byte) (int, error) {
	c.p.wait()
	if !c.p.beginsAt(b) {
		return c.Conn.Write(b)
	}
	if !c.p.after {
		close(c.p.begun)
		<-c.p.resume
		return c.Conn.Write(b)
	}
	// Closed before the write, so that Read blocks before it returns the response.
	close(c.p.begun)
	n, err := c.Conn.Write(b)
	<-c.p.resume
	return n, err
}

func (c *pausedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.p.wait()
	return n, err
}

// TestZombie: a gateway is paused at a request. Another one drains all records. Then the first one continues.
func TestZombie(t *testing.T) {
	t.Parallel()
	keys := map[Mode][]kmsg.Key{
		ModeSequence:    {kmsg.InitProducerID, kmsg.Produce},
		ModeAtLeastOnce: {kmsg.Produce},
	}
	for mode, list := range keys {
		for _, key := range list {
			for _, after := range []bool{false, true} {
				for _, nth := range []int{1, 2} {
					run(t, fmt.Sprintf("%s, %s %d, sent %v", mode, key.Name(), nth, after), func(t *testing.T) {
						newCentre(t).forMode(mode).zombie(t, mode, newPause(key, nth, after))
					})
				}
			}
		}
	}
}

func (c *testCentre) zombie(t *testing.T, mode Mode, p *pause) {
	stream := uniqueName("zombie")
	c.create(stream, 1)
	log := newLog(stream, 0).fill(t, 2, 10)
	var before setup
	before.sink.Mode = mode
	first := c.gateway(before, log)
	first.awaitDrained(log)
	first.stop()
	log.fill(t, 20, 10)

	paused := setup{state: first.state, wrap: p.wrap}
	paused.sink.Mode = mode
	zombie := c.gateway(paused, log)
	zombie.awaitDrainedOr(p.begun, log)
	next := setup{state: first.state.afterCrash(unsyncedKept)}
	next.sink.Mode = mode
	successor := c.gateway(next, log)
	successor.awaitDrained(log)
	log.fill(t, 3, 10)
	successor.awaitDrained(log)
	close(p.resume)
	zombie.awaitDrained(log)
	zombie.stop()
	successor.stop()
	c.expect(stream, 0, log.id, offsets(0, log.HighWatermark()))
}
