package mqtt

import (
	"runtime"
	"sync"
	"syscall"
)

// writers is a small pool of goroutines that write the output of all clients, which is cheaper than one
// goroutine per client. A client that reads slowly gets its own goroutine, so that it does not delay the
// others.
type writers struct {
	mu      sync.Mutex
	queue   []*conn
	running int
}

// writerBatchSize is the number of clients that a writer takes from the queue at a time.
const writerBatchSize = 32

// add queues c for a writer.
func (w *writers) add(c *conn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = append(w.queue, c)
	if w.running == 0 || (len(w.queue) > writerBatchSize && w.running < runtime.GOMAXPROCS(0)) {
		w.running++
		c.s.serving.Go(w.run)
	}
}

// next takes a batch of clients from the queue. If it returns none, the writer must exit.
func (w *writers) next(all []*conn) []*conn {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := min(len(w.queue), writerBatchSize)
	all = append(all[:0], w.queue[:n]...)
	left := copy(w.queue, w.queue[n:])
	clear(w.queue[left:])
	w.queue = w.queue[:left]
	if n == 0 {
		w.running--
	}
	return all
}

// run writes until the queue is empty.
func (w *writers) run() {
	var all []*conn
	s := newSocketWriter()
	for {
		all = w.next(all)
		if len(all) == 0 {
			return
		}
		for i, c := range all {
			c.writeNow(s)
			all[i] = nil
		}
	}
}

// writeNow writes as much as it can without blocking, and leaves the rest to a worker. It runs on the
// writer.
func (c *conn) writeNow(s *socketWriter) {
	c.mu.Lock()
	b := c.output.take()
	c.mu.Unlock()
	if b.size() > 0 {
		n := 0
		if c.plainTCP && len(b.large) == 0 {
			n = s.writeSome(c.socket, b.b)
			c.s.count.bytesOut.Add(n)
		}
		if n < b.size() {
			sent := n // capturing n would move it to the heap
			c.s.workers.Go(func() { c.write(b, sent) })
			return
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.freeTaken(&c.output)
	c.refill()
	if c.output.size() > 0 {
		c.s.writers.add(c) // go to the back of the queue
		return
	}
	c.written(nil)
}

// socketWriter writes to sockets without blocking. It is reused so that writes do not allocate.
type socketWriter struct {
	b     []byte
	n     int
	write func(fd uintptr)
}

func newSocketWriter() *socketWriter {
	s := &socketWriter{}
	s.write = s.writeTo
	return s
}

// writeSome writes as much of b as it can, and returns the number of bytes written. It ignores errors, since
// the next write will return them.
func (s *socketWriter) writeSome(socket syscall.RawConn, b []byte) int {
	s.b = b
	s.n = 0
	_ = socket.Control(s.write)
	s.b = nil
	return s.n
}
