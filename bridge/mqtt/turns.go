package mqtt

import (
	"sync"
	"time"

	"cistern/gossip/base/quota"
)

// A connection that is being served needs a stack and buffers, also while it waits for the disk or a CPU. After
// an outage all clients have input at once, so they take turns. The input of a waiting client stays in its
// socket, where TCP flow control slows the client down.

const (
	turnMemory = 64 << 10 // a turnQueue has one concurrent turn for this much of Limits.MemoryBytes
	minTurns   = 256

	// On a crowded server, a turn ends with the packet that reaches this much input. A client whose input fits in a
	// short turn, such as a ping or an alarm, does not queue behind backlogs.
	shortTurnBytes, bulkTurnBytes = 1 << 10, 16 << 10

	// handshakePatience is how long a client that stalls before the end of its CONNECT keeps its turn.
	handshakePatience = time.Second
)

// semaphore is a FIFO semaphore whose waiters are callbacks instead of goroutines. The caller must lock it.
type semaphore struct {
	held    int
	waiting []func()
}

func (s *semaphore) acquire(limit int, granted func()) {
	if s.held >= limit {
		s.waiting = append(s.waiting, granted)
		return
	}
	s.held++
	granted()
}

func (s *semaphore) release() {
	if len(s.waiting) == 0 {
		s.held, s.waiting = s.held-1, nil
		return
	}
	granted := s.waiting[0]
	s.waiting[0], s.waiting = nil, s.waiting[1:]
	granted()
}

// turnQueue limits how many connections are served at a time. One principal gets at most half of the turns.
type turnQueue struct {
	mu         sync.Mutex
	all        semaphore
	principals map[quota.Principal]*semaphore
}

// add calls start once p gets one of limit turns. start must not block, and must lead to a call of done.
func (q *turnQueue) add(p quota.Principal, limit int, start func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.principals == nil {
		q.principals = map[quota.Principal]*semaphore{}
	}
	if q.principals[p] == nil {
		q.principals[p] = new(semaphore)
	}
	q.principals[p].acquire(limit/2, func() { q.all.acquire(limit, start) })
}

// done ends a turn of p.
func (q *turnQueue) done(p quota.Principal) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.all.release()
	q.principals[p].release()
	if q.principals[p].held == 0 {
		delete(q.principals, p)
	}
}

// maxTurns returns the usual number of concurrent turns in a turnQueue.
func (s *Server) maxTurns() int { return max(minTurns, s.limits.MemoryBytes/turnMemory) }

// isCrowded reports whether turns may run out. If so, c goes idle instead of waiting for input.
func (c *conn) isCrowded() bool { return c.clock.bulk || int(c.s.active.Load()) > c.s.maxTurns()/4 }

// isTurnOver reports whether c must go idle at the end of the current packet, even if it has more input.
func (c *conn) isTurnOver() bool { return c.router != nil && c.clock.turnLeft == 0 && c.isCrowded() }

// queueTurn has a worker serve c when it is c's turn. The caller must own c, and must not use it afterward.
func (c *conn) queueTurn() {
	s, principal := c.s, c.Principal()
	queue, limit := &s.shortTurns, s.maxTurns()
	c.clock.bulk, c.clock.turnLeft = false, shortTurnBytes
	switch {
	case c.router == nil:
		queue = &s.connectTurns
	case c.in.Buffered() > 0: // a short turn frees the buffer sooner
	case c.isCrowded() && c.unreadSize() > shortTurnBytes:
		queue, limit = &s.bulkTurns, limit/4 // more would only take the CPU from commits and short turns
		c.clock.bulk, c.clock.turnLeft = true, bulkTurnBytes
	}
	endTurn := sync.OnceFunc(func() {
		s.active.Add(-1)
		queue.done(principal)
	})
	turn := func() {
		defer endTurn()
		if !c.queued.Swap(false) { // see skipQueue
			return
		}
		if c.router == nil {
			c.endTurnIfStalled(endTurn)
		}
		c.serve()
	}
	s.active.Add(1)
	c.queued.Store(true)
	queue.add(principal, limit, func() { s.workers.Go(turn) })
	if c.checkStop() != nil { // wake may have found c neither idle nor queued
		c.skipQueue()
	}
}

// skipQueue moves c to the closing connections if it is waiting for its turn. It may be called from any
// goroutine.
func (c *conn) skipQueue() {
	if c.queued.Swap(false) {
		c.queueClose()
	}
}

// queueClose is like queueTurn, for a connection that has been stopped or has reached a deadline.
func (c *conn) queueClose() { c.s.queueSlowTask(&c.s.closeTurns, &c.s.workers, c.serve) }

// queueSlowTask runs task on w in a turn of q. There are four times the usual turns, since such tasks mostly wait.
func (s *Server) queueSlowTask(q *turnQueue, w *workers, task func()) {
	var everyone quota.Principal // gets half of the limit
	q.add(everyone, 8*s.maxTurns(), func() {
		w.Go(func() {
			defer q.done(everyone)
			task()
		})
	})
}

// endTurnIfStalled calls endTurn if the gateway has to wait for the client's CONNECT. A handshake cannot go
// idle, so it continues without a turn.
func (c *conn) endTurnIfStalled(endTurn func()) {
	time.AfterFunc(handshakePatience, func() {
		switch {
		case c.hasConnect.Load():
		case c.unreadSize() == 0:
			endTurn()
		default: // the gateway is the slow one
			c.endTurnIfStalled(endTurn)
		}
	})
}
