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

// digest is a keyed hash of a password and its stored hash, computed by [Verifier.digest].
type digest [sha256.Size]byte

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
	queued  []*attempt          // oldest first
	pending map[digest]*attempt // queued or running
	running int                 // number of running checks
	onBusy  func(bool)          // see Verifier.OnBusy; may be nil
	busy    bool
	correct map[digest]struct{} // cached results
	wrong   map[digest]struct{}

	failures      map[origin]int // failed attempts per address and user, and per address
	failuresSince time.Time      // time of the first failure counted in failures
}

// attempt is one password in the queue.
type attempt struct {
	digest  digest
	from    origin
	matches func() bool // the slow check
	waiters int         // number of calls to do that are waiting for the result
	started bool
	done    chan struct{}
	ok      bool // the result; valid once done is closed
}

const (
	maxCachedWrong    = 1024             // cached wrong passwords; devices keep retrying with theirs
	maxFailureOrigins = 4096             // origins whose failures are counted
	failureWindow     = 10 * time.Minute // the counts are reset after this time
)

func newAttemptQueue() *attemptQueue {
	return &attemptQueue{pending: map[digest]*attempt{}, correct: map[digest]struct{}{}, wrong: map[digest]struct{}{}, failures: map[origin]int{}}
}

// do reports whether the password in c is correct. It returns a cached result or waits for a slow check. It
// returns errBusy if ctx is canceled first.
func (q *attemptQueue) do(ctx context.Context, c *attempt) (ok bool, err error) {
	q.mu.Lock()
	if _, ok := q.correct[c.digest]; ok {
		q.mu.Unlock()
		return true, nil
	}
	if _, known := q.wrong[c.digest]; known {
		q.mu.Unlock()
		return false, nil
	}
	if same := q.pending[c.digest]; same != nil {
		c = same
	} else {
		c.done = make(chan struct{})
		q.pending[c.digest] = c
		q.queued = append(q.queued, c)
		q.start()
	}
	c.waiters++
	q.mu.Unlock()
	select {
	case <-c.done:
		return c.ok, nil
	case <-ctx.Done():
		q.abandon(c)
		return false, errBusy
	}
}

// abandon removes a check from the queue unless it has started or another caller is waiting for it.
func (q *attemptQueue) abandon(c *attempt) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if c.waiters--; c.waiters > 0 || c.started {
		return
	}
	delete(q.pending, c.digest)
	if i := slices.Index(q.queued, c); i >= 0 {
		q.queued = slices.Delete(q.queued, i, i+1)
	}
}

// start starts as many checks as are allowed to run. If there are several CPUs, it leaves one free for the
// journal. q.mu must be held.
func (q *attemptQueue) start() {
	if time.Since(q.failuresSince) > failureWindow {
		clear(q.failures)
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
	best := -1
	least := [2]int{}
	for i, c := range q.queued {
		n := [2]int{q.failures[c.from], q.failures[origin{address: c.from.address}]}
		fewerFailures := n[0] < least[0] || (n[0] == least[0] && n[1] < least[1])
		if best < 0 || fewerFailures {
			best = i
			least = n
		}
	}
	if best < 0 || (least[1] > 0 && q.running > 0) {
		return nil
	}
	c := q.queued[best]
	q.queued = slices.Delete(q.queued, best, best+1)
	return c
}

// run performs the slow check for c, caches the result and starts the next checks.
func (q *attemptQueue) run(c *attempt) {
	c.ok = c.matches()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.running--
	delete(q.pending, c.digest)
	if c.ok {
		addToCache(q.correct, c.digest, maxCached)
	} else {
		addToCache(q.wrong, c.digest, maxCachedWrong)
		q.countFailure(c.from)
	}
	close(c.done)
	q.start()
}

// countFailure records a failed attempt.
func (q *attemptQueue) countFailure(from origin) {
	if len(q.failures) >= maxFailureOrigins || time.Since(q.failuresSince) > failureWindow {
		clear(q.failures)
		q.failuresSince = time.Now()
	}
	q.failures[from]++
	q.failures[origin{address: from.address}]++
}

// addToCache adds p to a cache, which it clears first if it has reached the limit.
func addToCache(all map[digest]struct{}, p digest, limit int) {
	if len(all) >= limit {
		clear(all)
	}
	all[p] = struct{}{}
}
