package session

import (
	"context"
	"slices"
	"strings"
	"sync"

	"cistern/gossip/base/chans"
)

// keySeparator terminates the client ID in a session key. Client IDs cannot contain a zero byte (MQTT 5,
// section 1.5.4).
const keySeparator = "\x00"

// Key returns the session key that scopes a client ID to a user, which may be "". A plain client ID is also a
// valid key. Keys are internal; show users ClientID(key) instead.
func Key(client, user string) string { return client + keySeparator + user }

// ClientID returns the client ID in a session key.
func ClientID(key string) string {
	id, _, _ := strings.Cut(key, keySeparator)
	return id
}

// KeyUse describes who is using a session key, whether for a session, a connection or an unpublished will.
type KeyUse struct {
	Key string
	Owner
	Connected bool
}

// keyIndex maps a client ID to its session keys. The zero value is empty.
type keyIndex struct {
	mu   sync.Mutex          // no other lock may be acquired under it
	byID map[string][]string // sorted; excludes the plain ID
}

// set adds or removes a key.
func (idx *keyIndex) set(key string, exists bool) {
	id := ClientID(key)
	if id == key || id == "" { // a plain ID, or the key of a process
		return
	}
	idx.mu.Lock()
	defer idx.mu.Unlock()
	keys := idx.byID[id]
	switch i, known := slices.BinarySearch(keys, key); {
	case exists == known:
	case exists:
		if idx.byID == nil {
			idx.byID = map[string][]string{}
		}
		idx.byID[id] = slices.Insert(keys, i, key)
	case len(keys) == 1:
		delete(idx.byID, id)
	default:
		idx.byID[id] = slices.Delete(keys, i, i+1)
	}
}

// lookup returns the keys that a client ID may have, starting with the plain ID.
func (idx *keyIndex) lookup(id string) []string {
	idx.mu.Lock()
	defer idx.mu.Unlock()
	return append([]string{id}, idx.byID[id]...)
}

// Keys implements Store.
func (d *Durable) Keys(ctx context.Context, id string) (uses []KeyUse, err error) {
	if err := chans.Await(ctx, d.ready); err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, key := range d.keys.lookup(id) {
		if e := d.find(key); d.isInUse(e) {
			uses = append(uses, KeyUse{Key: key, Owner: e.Owner, Connected: d.isConnected(e)})
		}
	}
	return uses, nil
}

// isInUse reports whether an entry holds anything that its owner could lose. e may be nil. d.mu must be held.
func (d *Durable) isInUse(e *entry) bool {
	if e == nil {
		return false
	}
	return e.Connected || e.Will != nil || d.validSession(e) != nil
}

// isConnected reports whether an entry's client is connected to a live gateway. d.mu must be held.
func (d *Durable) isConnected(e *entry) bool { return e.Connected && !d.isDead(e.Process) }

// indexKey adds a key to the index if the table or this gateway has an entry for it, and removes it
// otherwise. d.mu must be held.
func (d *Durable) indexKey(key string) {
	_, stored := d.c.Table.Get(key)
	d.keys.set(key, stored || d.clients[key] != nil)
}

// dropClient removes a client from this gateway's memory. d.mu must be held.
func (d *Durable) dropClient(key string) {
	delete(d.clients, key)
	d.indexKey(key)
}
