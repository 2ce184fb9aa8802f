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
func (d *Durable) findPublisher(id string) (p publisher, ok bool) {
	d.publishersMu.Lock()
	defer d.publishersMu.Unlock()
	if p, ok = d.newPublishers[id]; ok || d.c.Publishers == nil {
		return p, ok
	}
	value, _ := d.c.Publishers.Get(id)
	return decodePublisher(value)
}

// Publisher implements Registry.
func (d *Durable) Publisher(id string) (Owner, bool) {
	p, ok := d.findPublisher(id)
	return p.Owner, ok
}

// Published implements Registry.
func (d *Durable) Published(id string, o Owner, replaces bool) {
	old, ok := d.findPublisher(id)
	now, isSame := d.observe(old.At), ok && old.User == o.User
	d.publishersMu.Lock()
	defer d.publishersMu.Unlock()
	switch {
	case d.c.Publishers == nil, len(d.newPublishers) >= unwrittenMax:
	case isSame && now < old.At+ms(regularAfter):
	case isSame && old.IsRegular && now < old.At+ms(renewAfter):
	case !isSame && old.IsRegular && !replaces:
	default:
		d.newPublishers[id] = publisher{Owner: o, At: now, IsRegular: isSame}
		retry.Wake(d.publisherWork)
	}
}

// keepPublishers writes new publishers and deletes old ones, until ctx ends.
func (d *Durable) keepPublishers(ctx context.Context) {
	pause := retry.Backoff{Min: publishersPauseMin, Max: publishersPauseMax}
	expiry := time.NewTicker(time.Hour)
	defer expiry.Stop()
	for ctx.Err() == nil {
		if d.writePublishers(ctx) {
			_ = pause.Sleep(ctx)
			continue
		}
		pause.Reset()
		select {
		case <-ctx.Done():
		case <-d.publisherWork:
		case <-expiry.C:
			d.expirePublishers(ctx)
		}
	}
	last, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	d.writePublishers(last)
}

// writePublishers writes the new publishers, and reports whether there were any. Those without room are dropped. After other
// errors they stay in memory.
func (d *Durable) writePublishers(ctx context.Context) bool {
	var changes []table.Change
	var written []publisher
	d.publishersMu.Lock()
	for id, p := range d.newPublishers {
		changes = append(changes, table.Change{Key: id, Value: append([]byte{formatPublisher}, encode(&p)...)})
		written = append(written, p)
	}
	d.publishersMu.Unlock()
	if len(changes) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	d.c.Publishers.PutAll(ctx, changes)
	if surplus := d.trimPublishers(); surplus != nil {
		d.c.Publishers.PutAll(ctx, surplus) // after an error, the next call finds them again
	}
	d.publishersMu.Lock()
	defer d.publishersMu.Unlock()
	for i, c := range changes {
		if (c.Err == nil || HasNoRoom(c.Err)) && d.newPublishers[c.Key] == written[i] {
			delete(d.newPublishers, c.Key)
		}
	}
	return true
}

// followPublishers sets the clock by the times of the publishers, until ctx ends. A site without sessions has no other times
// on flash.
func (d *Durable) followPublishers(ctx context.Context) {
	for id := range d.c.Publishers.Changes(ctx) {
		p, _ := d.findPublisher(id)
		d.observe(p.At)
	}
}

// observe calls clock.observe, and returns the time.
func (d *Durable) observe(t uint64) (now uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.clock.observe(t)
	return d.clock.now()
}

// expirePublishers deletes the publishers that have not published for long. Only the leader of the table does it.
func (d *Durable) expirePublishers(ctx context.Context) {
	if !d.c.Publishers.Leads() {
		return
	}
	now := d.observe(0)
	var changes []table.Change
	for id, value := range d.c.Publishers.Range("") {
		if p, _ := decodePublisher(value); now >= p.At+ms(regularKept) || !p.IsRegular && now >= p.At+ms(casualKept) {
			changes = append(changes, table.Change{Key: id})
		}
	}
	if len(changes) > 0 {
		ctx, cancel := context.WithTimeout(ctx, writeTimeout)
		defer cancel()
		d.c.Publishers.PutAll(ctx, changes) // after an error, the next call finds them again
	}
}
