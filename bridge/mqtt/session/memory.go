package session

import (
	"context"
	"sync"
	"time"
)

// Memory is a Store that keeps sessions in memory only, so they do not survive a restart. The zero value is
// an empty store.
type Memory struct {
	Publish Publish // publishes wills; if nil, they are dropped

	mu   sync.Mutex
	all  map[string]*memorySession // by session key
	keys keyIndex                  // indexes all
}

// memorySession is a session in memory.
type memorySession struct {
	client    Client
	offline   bool // the connection has closed
	ended     bool // the session has ended, but the will delay has not elapsed
	takenOver bool // see End.TakenOver
	state     *State
	expiry    *time.Timer // expires the session; nil while the client is connected, or with Forever
	will      *time.Timer // publishes the will; nil while the client is connected, or if there is no will
}

// Keys implements Store.
func (m *Memory) Keys(_ context.Context, id string) (uses []KeyUse, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, key := range m.keys.lookup(id) {
		if r := m.all[key]; r != nil {
			uses = append(uses, KeyUse{Key: key, Owner: r.client.Owner, Connected: !r.offline})
		}
	}
	return uses, nil
}

// Open implements Store.
func (m *Memory) Open(_ context.Context, c *Client) (*State, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.all == nil {
		m.all = map[string]*memorySession{}
	}
	old := m.all[c.Key]
	if old != nil {
		if err := c.checkOwner(old.client.Owner, !old.offline); err != nil {
			return nil, err
		}
	}
	resumes := old != nil && !old.ended && !c.CleanStart
	if c.OnlyResumes && !resumes {
		c.Expiry = 0
	}
	m.all[c.Key] = &memorySession{client: *c}
	m.keys.set(c.Key, true)
	if old == nil {
		return nil, nil
	}
	if old.expiry != nil {
		old.expiry.Stop()
	}
	// A will that is waiting out its delay is discarded, unless c has taken over the last connection and is
	// ending its session; see End.
	willWasPending := old.will != nil && old.will.Stop()
	if willWasPending && old.takenOver && c.CleanStart {
		m.publish(&old.client)
	}
	if c.CleanStart || old.ended {
		return nil, nil
	}
	return old.state, nil
}

// Save implements Store.
func (m *Memory) Save(ctx context.Context, id string, state func() *State) error {
	s := state()
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := ctx.Err(); err != nil { // the client may have a new connection
		return err
	}
	if r := m.all[id]; r != nil && s != nil {
		r.state = s
	}
	return nil
}

// Close implements Store.
func (m *Memory) Close(id string, e End) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.all[id]
	if r == nil {
		return
	}
	r.offline = true
	r.state = e.State
	r.ended = e.State == nil || e.Expiry == 0
	r.takenOver = e.TakenOver
	if e.ACL != nil {
		r.client.ACL = *e.ACL
	}
	expiry := time.Duration(e.Expiry) * time.Second
	if w := r.client.Will; w != nil && e.Will {
		delay := min(time.Duration(w.Delay)*time.Second, expiry)
		if e.Stopped || (e.TakenOver && !r.ended) {
			delay = max(delay, ReconnectGrace)
		}
		if delay == 0 {
			m.publish(&r.client)
		} else {
			r.will = time.AfterFunc(delay, func() { m.publish(&r.client) })
			expiry = max(expiry, delay)
		}
	}
	switch {
	case r.ended && r.will == nil:
		delete(m.all, id)
		m.keys.set(id, false)
	case e.Expiry != Forever:
		r.expiry = time.AfterFunc(expiry, func() { m.forget(id, r) })
	}
}

func (m *Memory) publish(c *Client) {
	if m.Publish != nil {
		m.Publish(context.Background(), ClientID(c.Key), c.Owner, c.Will, func(error) {})
	}
}

func (m *Memory) forget(id string, r *memorySession) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.all[id] == r {
		delete(m.all, id)
		m.keys.set(id, false)
	}
}

// Timeout implements Store.
func (m *Memory) Timeout(base time.Duration) time.Duration { return base }

// Seconds implements Store.
func (m *Memory) Seconds() int64 { return int64(time.Since(processStart) / time.Second) }

var processStart = time.Now()
