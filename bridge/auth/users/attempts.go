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

// proof is a keyed hash of a password and its stored hash, computed by [Verifier.proof].
type proof [sha256.Size]byte

// origin is the client address and user name that a password came from. The user is "" in keys that count
// failures per address.
type origin struct {
	address netip.Addr
	user    string
}

// attemptQueue schedules the slow password checks. A password that many devices share is checked only once.
// Origins with the fewest failed attempts go first, so that devices do not wait behind someone else's
// guesses.
type attemptQueue struct {
	mu      sync.Mutex
	waiting []*attempt         // oldest first
	pending map[proof]*attempt // queued or running
	running int                // number of running checks
	onBusy  func(bool)         // see Verifier.OnBusy; may be nil
	busy    bool
	right   map[proof]struct{} // cached results
	wrong   map[proof]struct{}

	failed   map[origin]int // failed attempts per address and user, and per address
	failedAt time.Time      // time of the first failure counted in failed
}

// attempt is one password in the queue.
type attempt struct {
	proof   proof
	from    origin
	matches func() bool // the slow check
	waiters int         // number of calls to do that are waiting for the result
	started bool
	done    chan struct{}
	ok      bool // the result; valid once done is closed
}

const (
	maxWrong     = 1024             // cached wrong passwords; devices keep retrying with theirs
	maxFailed    = 4096             // origins whose failures are counted
	failedMemory = 10 * time.Minute // the counts are reset after this time
)

func newAttemptQueue() *attemptQueue {
	return &attemptQueue{pending: map[proof]*attempt{}, right: map[proof]struct{}{}, wrong: map[proof]struct{}{}, failed: map[origin]int{}}
}

// do reports whether the password in c is correct. It returns a cached result or waits for a slow check. It
// returns errBusy if ctx is canceled first.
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

// leave removes a check from the queue unless it has started or another caller is waiting for it.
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

// start starts as many checks as are allowed to run. If there are several CPUs, it leaves one free for the
// journal. q.mu must be held.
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

// next removes the next check from the queue and returns it. If that check's address has failed attempts,
// next returns nil as long as another check is running.
func (q *attemptQueue) next() *attempt {
	best, least := -1, [2]int{}
	for i, c := range q.waiting {
		n := [2]int{q.failed[c.from], q.failed[origin{address: c.from.address}]}
		fewerFailures := n[0] < least[0] || n[0] == least[0] && n[1] < least[1]
		if best < 0 || fewerFailures {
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

// run performs the slow check for c, caches the result and starts the next checks.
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

// countFailure records a failed attempt.
func (q *attemptQueue) countFailure(from origin) {
	if len(q.failed) >= maxFailed || time.Since(q.failedAt) > failedMemory {
		clear(q.failed)
		q.failedAt = time.Now()
	}
	q.failed[from]++
	q.failed[origin{address: from.address}]++
}

// remember adds p to a cache, which it clears first if it has reached the limit.
func remember(all map[proof]struct{}, p proof, limit int) {
	if len(all) >= limit {
		clear(all)
	}
	all[p] = struct{}{}
}
