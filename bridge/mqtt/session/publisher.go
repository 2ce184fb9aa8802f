package session

import (
	"context"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/retry"
	"cistern/segstore/table"
)

// publisher is the last publisher of a client id, as stored in Config.Publishers.
type publisher struct {
	Owner
	At uint64 `msgpack:"t"` // when the value was written, by the clock of the site

	// IsRegular means that the user has published under the id for regularAfter. It then stays the publisher when other users
	// publish under the id. Otherwise one message would be enough to take the id of a device that is off for a moment.
	IsRegular bool `msgpack:"r,omitempty"`
}

// PublishersBytes is the size of the table of publishers. It is enough for 12,000 client ids.
const PublishersBytes = 2 << 20

const (
	regularAfter = time.Hour
	renewAfter   = 7 * 24 * time.Hour  // the value of a regular publisher is written again
	regularKept  = 30 * 24 * time.Hour // from the last write until the value is deleted
	casualKept   = 2 * 24 * time.Hour  // the same for other publishers; many clients use an id only once

	// Pauses between writes. They grow while new client ids keep coming, since each write is a commit.
	publishersPauseMin = 50 * time.Millisecond
	publishersPauseMax = 2 * time.Second
)

func decodePublisher(b []byte) (p publisher, ok bool) {
	ok = len(b) > 0 && b[0] == formatPublisher && msgpack.Unmarshal(b[1:], &p) == nil
	return p, ok
}

// findPublisher returns the publisher of a client id.
func (s *Durable) findPublisher(id string) (p publisher, ok bool) {
	s.publishersMu.Lock()
	defer s.publishersMu.Unlock()
	if p, ok = s.newPublishers[id]; ok || s.c.Publishers == nil {
		return p, ok
	}
	value, _ := s.c.Publishers.Get(id)
	return decodePublisher(value)
}

// Publisher implements Registry.
func (s *Durable) Publisher(id string) (Owner, bool) {
	p, ok := s.findPublisher(id)
	return p.Owner, ok
}

// Published implements Registry.
func (s *Durable) Published(id string, o Owner, replaces bool) {
	old, ok := s.findPublisher(id)
	now, isSame := s.observe(old.At), ok && old.User == o.User
	s.publishersMu.Lock()
	defer s.publishersMu.Unlock()
	switch {
	case s.c.Publishers == nil, len(s.newPublishers) >= unwrittenMax:
	case isSame && now < old.At+ms(regularAfter):
	case isSame && old.IsRegular && now < old.At+ms(renewAfter):
	case !isSame && old.IsRegular && !replaces:
	default:
		s.newPublishers[id] = publisher{Owner: o, At: now, IsRegular: isSame}
		retry.Wake(s.publisherWork)
	}
}

// keepPublishers writes new publishers and deletes old ones, until ctx ends.
func (s *Durable) keepPublishers(ctx context.Context) {
	pause := retry.Backoff{Min: publishersPauseMin, Max: publishersPauseMax}
	expiry := time.NewTicker(time.Hour)
	defer expiry.Stop()
	for ctx.Err() == nil {
		if s.writePublishers(ctx) {
			_ = pause.Sleep(ctx)
			continue
		}
		pause.Reset()
		select {
		case <-ctx.Done():
		case <-s.publisherWork:
		case <-expiry.C:
			s.expirePublishers(ctx)
		}
	}
	last, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	s.writePublishers(last)
}

// writePublishers writes the new publishers, and reports whether there were any. Those without room are dropped. After other
// errors they stay in memory.
func (s *Durable) writePublishers(ctx context.Context) bool {
	var changes []table.Change
	var written []publisher
	s.publishersMu.Lock()
	for id, p := range s.newPublishers {
		changes = append(changes, table.Change{Key: id, Value: append([]byte{formatPublisher}, encode(&p)...)})
		written = append(written, p)
	}
	s.publishersMu.Unlock()
	if len(changes) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	s.c.Publishers.PutAll(ctx, changes)
	if surplus := s.trimPublishers(); surplus != nil {
		s.c.Publishers.PutAll(ctx, surplus) // after an error, the next call finds them again
	}
	s.publishersMu.Lock()
	defer s.publishersMu.Unlock()
	for i, c := range changes {
		if (c.Err == nil || HasNoRoom(c.Err)) && s.newPublishers[c.Key] == written[i] {
			delete(s.newPublishers, c.Key)
		}
	}
	return true
}

// followPublishers sets the clock by the times of the publishers, until ctx ends. A site without sessions has no other times
// on flash.
func (s *Durable) followPublishers(ctx context.Context) {
	for id := range s.c.Publishers.Changes(ctx) {
		p, _ := s.findPublisher(id)
		s.observe(p.At)
	}
}

// observe calls clock.observe, and returns the time.
func (s *Durable) observe(t uint64) (now uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clock.observe(t)
	return s.clock.now()
}

// expirePublishers deletes the publishers that have not published for long. Only the leader of the table does it.
func (s *Durable) expirePublishers(ctx context.Context) {
	if !s.c.Publishers.Leads() {
		return
	}
	now := s.observe(0)
	var changes []table.Change
	for id, value := range s.c.Publishers.Range("") {
		if p, _ := decodePublisher(value); now >= p.At+ms(regularKept) || !p.IsRegular && now >= p.At+ms(casualKept) {
			changes = append(changes, table.Change{Key: id})
		}
	}
	if len(changes) > 0 {
		ctx, cancel := context.WithTimeout(ctx, writeTimeout)
		defer cancel()
		s.c.Publishers.PutAll(ctx, changes) // after an error, the next call finds them again
	}
}
