package mqtt

import (
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/quota"
)

// A connection that is being served needs a stack and buffers, also while it waits for the disk or a CPU. After
// an outage all clients have input at once, so they take turns. The input of a waiting client stays in its
// socket, where TCP flow control slows the client down.

const (
	turnMemory = 32 << 10 // the turnPool has one turn for this much of Config.ConnectionMemory
	minTurns   = 128

	// Backlogs get one in this many turns unless they are stalled. More would take the CPU from commits and alarms.
	bulkDivisor = 32

	// On a crowded server, a turn ends with the packet that reaches this much input. A client whose input fits in a
	// short turn, such as a ping or an alarm, does not queue behind backlogs.
	shortTurnBytes, bulkTurnBytes = 1 << 10, 16 << 10

	// turnPatience is the time without progress after which a handshake or a turnQueue is stalled.
	turnPatience = time.Second
)

// semaphore is a FIFO semaphore whose waiters are callbacks instead of goroutines. The caller must lock it.
type semaphore struct {
	held    int
	waiting []func()
	stall   *time.Timer // fires if there are waiters and nothing is released for turnPatience
}

// grant calls waiters until limit is reached.
func (s *semaphore) grant(limit int) {
	for s.held < limit && len(s.waiting) > 0 {
		granted := s.waiting[0]
		s.waiting[0], s.waiting = nil, s.waiting[1:]
		s.held++
		granted()
	}
}

// turnQueue limits how many connections are served at a time. One principal gets at most three quarters of the turns.
type turnQueue struct {
	limit int
	pool  *turnPool

	mu         sync.Mutex
	all        semaphore
	principals map[quota.Principal]*semaphore
}

// turnPool counts the turns of all queues. A stalled queue exceeds its limit as far as the pool has room, since its
// waiting clients may not need what blocks the others.
type turnPool struct {
	size int
	held atomic.Int32
}

// newQueue returns a queue whose limit is the pool's size divided by divisor.
func (p *turnPool) newQueue(divisor int) *turnQueue {
	return &turnQueue{limit: p.size / divisor, pool: p, principals: map[quota.Principal]*semaphore{}}
}

// add calls start once p gets a turn. start must not block, and must lead to a call of done.
func (q *turnQueue) add(p quota.Principal, start func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.principals[p] == nil {
		q.principals[p] = new(semaphore)
	}
	own := q.principals[p]
	own.waiting = append(own.waiting, func() {
		q.all.waiting = append(q.all.waiting, func() {
			q.pool.held.Add(1)
			start()
		})
		q.advance(&q.all)
	})
	q.advance(own)
}

// done ends a turn of p.
func (q *turnQueue) done(p quota.Principal) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pool.held.Add(-1)
	for _, s := range []*semaphore{&q.all, q.principals[p]} {
		s.held--
		if s.stall != nil {
			s.stall.Reset(turnPatience)
		}
		q.advance(s)
	}
	if q.principals[p].held == 0 {
		delete(q.principals, p)
	}
}

// advance grants the free turns of s, and watches for a stall if waiters remain. mu must be held.
func (q *turnQueue) advance(s *semaphore) {
	quarters := 3
	if s == &q.all {
		quarters = 4
	}
	s.grant(q.limit * quarters / 4)
	if len(s.waiting) == 0 || s.stall != nil {
		return
	}
	s.stall = time.AfterFunc(turnPatience, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		s.stall = nil
		elsewhere := int(q.pool.held.Load()) - q.all.held
		s.grant((q.pool.size - elsewhere) * quarters / 4)
		q.advance(s)
	})
}

// isCrowded reports whether turns may run out. If so, c goes idle instead of waiting for input.
func (c *conn) isCrowded() bool { return c.clock.bulk || int(c.s.active.Load()) > c.s.bulkTurns.limit }

// isTurnOver reports whether c must go idle at the end of the current packet, even if it has more input.
func (c *conn) isTurnOver() bool { return c.router != nil && c.clock.turnLeft == 0 && c.isCrowded() }

// inTurn runs task on w once c gets a turn in q. The turn ends when task returns or calls endTurn.
func (c *conn) inTurn(q *turnQueue, w *workers, task func(endTurn func())) {
	principal := c.Principal()
	c.s.active.Add(1)
	q.add(principal, func() {
		w.Go(func() {
			endTurn := sync.OnceFunc(func() {
				c.s.active.Add(-1)
				q.done(principal)
			})
			task(endTurn)
			endTurn()
		})
	})
}

// queueTurn has a worker serve c when it is c's turn. The caller must own c, and must not use it afterward.
func (c *conn) queueTurn() {
	queue := c.s.shortTurns
	c.clock.bulk = false
	c.clock.turnLeft = shortTurnBytes
	switch {
	case c.router == nil:
		queue = c.s.connectTurns
	case c.in.Buffered() > 0: // a short turn frees the buffer sooner
	case c.isCrowded() && c.unreadSize() > shortTurnBytes:
		queue = c.s.bulkTurns
		c.clock.bulk = true
		c.clock.turnLeft = bulkTurnBytes
	}
	c.queued.Store(true)
	c.inTurn(queue, &c.s.workers, func(endTurn func()) {
		if !c.queued.Swap(false) { // see skipQueue
			return
		}
		if c.router == nil {
			c.endTurnIfStalled(endTurn)
		}
		c.serve()
	})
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
func (c *conn) queueClose() {
	c.inTurn(c.s.closeTurns, &c.s.workers, func(func()) { c.serve() })
}

// endTurnIfStalled calls endTurn if the gateway has to wait for the client's CONNECT. A handshake cannot go
// idle, so it continues without a turn.
func (c *conn) endTurnIfStalled(endTurn func()) {
	time.AfterFunc(turnPatience, func() {
		switch {
		case c.hasConnect.Load():
		case c.unreadSize() == 0:
			endTurn()
		default: // the gateway is the slow one
			c.endTurnIfStalled(endTurn)
		}
	})
}
