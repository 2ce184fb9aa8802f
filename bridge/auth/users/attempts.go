package users

import (
	"context"
	"crypto/sha256"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"
)

// proof is a keyed hash of a password and its stored hash: see Verifier.proof.
type proof [sha256.Size]byte

// origin is the client address and the user name that came with a password. The user is "" in
// counts of an address.
type origin struct {
	address netip.Addr
	user    string
}

// attemptQueue is the queue of passwords for the slow check. A password that many devices share is
// checked once. Origins with the fewest wrong passwords are first, so that devices don't wait for
// guesses of others.
type attemptQueue struct {
	mu      sync.Mutex
	waiting []*attempt         // oldest first
	pending map[proof]*attempt // waiting or running
	running int                // number of checks that run
	onBusy  func(bool)         // see Verifier.OnBusy; may be nil
	busy    bool
	right   map[proof]struct{} // remembered results
	wrong   map[proof]struct{}

	failed   map[origin]int // number of wrong passwords, by address and user, and by address alone
	failedAt time.Time      // time of the first wrong password in failed
}

// attempt is one password in the queue.
type attempt struct {
	proof   proof
	from    origin
	matches func() bool // the slow check
	waiters int         // calls of do that wait for the result
	started bool
	done    chan struct{}
	ok      bool // result; valid when done is closed
}

const (
	maxWrong     = 1024             // wrong passwords that are remembered, since devices send theirs again
	maxFailed    = 4096             // origins that are remembered
	failedMemory = 10 * time.Minute // after that the counts begin at 0
)

func newAttemptQueue() *attemptQueue {
	return &attemptQueue{pending: map[proof]*attempt{}, right: map[proof]struct{}{}, wrong: map[proof]struct{}{}, failed: map[origin]int{}}
}

// do reports whether the password in c is right. It uses a remembered result, or waits for a slow
// check. If ctx ends first, do returns errBusy.
func (q *attemptQueue) do(ctx context.Context, c *attempt) (ok bool, err error) {
	q.mu.Lock()
	if _, ok := q.right[c.proof]; ok {
		q.mu.Unlock()
		return true, nil
	}
	if _, known := q.wrong[c.proof]; known {
		q.mu.Unlock()
		return false, nil
	}
	if same := q.pending[c.proof]; same != nil {
		c = same
	} else {
		c.done = make(chan struct{})
		q.pending[c.proof] = c
		q.waiting = append(q.waiting, c)
		q.start()
	}
	c.waiters++
	q.mu.Unlock()
	select {
	case <-c.done:
		return c.ok, nil
	case <-ctx.Done():
		q.leave(c)
		return false, errBusy
	}
}

// leave removes a check from the queue if no other call waits for it.
func (q *attemptQueue) leave(c *attempt) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if c.waiters--; c.waiters > 0 || c.started {
		return
	}
	delete(q.pending, c.proof)
	if i := slices.Index(q.waiting, c); i >= 0 {
		q.waiting = slices.Delete(q.waiting, i, i+1)
	}
}

// start begins as many checks as may run now. One processor is left to the journal, if there are
// several. mu is held.
func (q *attemptQueue) start() {
	if time.Since(q.failedAt) > failedMemory {
		clear(q.failed)
	}
	for q.running < max(1, runtime.GOMAXPROCS(0)-1) {
		c := q.next()
		if c == nil {
			break
		}
		c.started = true
		q.running++
		go q.run(c)
	}
	if busy := q.running > 0; busy != q.busy && q.onBusy != nil {
		q.busy = busy
		q.onBusy(busy)
	}
}

// next removes the next check from the queue and returns it. If its address has sent wrong
// passwords, next returns nil while another check runs.
func (q *attemptQueue) next() *attempt {
	best, least := -1, [2]int{}
	for i, c := range q.waiting {
		n := [2]int{q.failed[c.from], q.failed[origin{address: c.from.address}]}
		if best < 0 || n[0] < least[0] || n[0] == least[0] && n[1] < least[1] {
			best, least = i, n
		}
	}
	if best < 0 || least[1] > 0 && q.running > 0 {
		return nil
	}
	c := q.waiting[best]
	q.waiting = slices.Delete(q.waiting, best, best+1)
	return c
}

// run does the slow check of c, stores its result, and starts further checks.
func (q *attemptQueue) run(c *attempt) {
	c.ok = c.matches()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.running--
	delete(q.pending, c.proof)
	if c.ok {
		remember(q.right, c.proof, maxProofs)
	} else {
		remember(q.wrong, c.proof, maxWrong)
		q.countFailure(c.from)
	}
	close(c.done)
	q.start()
}

// countFailure counts a wrong password.
func (q *attemptQueue) countFailure(from origin) {
	if len(q.failed) >= maxFailed || time.Since(q.failedAt) > failedMemory {
		clear(q.failed)
		q.failedAt = time.Now()
	}
	q.failed[from]++
	q.failed[origin{address: from.address}]++
}

// remember adds p to all. At the limit it deletes the others first.
func remember(all map[proof]struct{}, p proof, limit int) {
	if len(all) >= limit {
		clear(all)
	}
	all[p] = struct{}{}
}
