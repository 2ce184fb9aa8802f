package table

import (
	"context"

	"cistern/segstore/batch"
)

// Change is a new value for a key. An empty value deletes the key.
type Change struct {
	Key   string
	Value []byte
	Err   error // set by PutAll on failure; after a context error, the change may still be applied
}

// PutAll applies changes in order, in as few commits as possible, and waits until each has been acknowledged
// or rejected. It sets each change's Err to one of the errors that [Table.Put] returns.
func (t *Table) PutAll(ctx context.Context, changes []Change) {
	if err := t.makeReady(ctx); err != nil {
		for i := range changes {
			changes[i].Err = err
		}
		return
	}
	reserved := 0
	// Reserve space for all changes before sending the first, or acknowledged values would be counted twice.
	for i := range changes {
		var more int
		more, changes[i].Err = t.reserveChange(&changes[i])
		reserved += more
	}
	defer t.release(reserved)
	done := make(completion, len(changes))
	sent := 0
	for i := range changes {
		c := &changes[i]
		if c.Err != nil {
			continue
		}
		if c.Err = t.send(ctx, &batch.Record{Key: []byte(c.Key), Value: c.Value}, done, uint64(i)); c.Err == nil {
			sent++
		}
	}
	last := int64(-1)
	for range sent {
		select {
		case a := <-done:
			changes[a.seq].Err = a.err
			last = max(last, a.offset)
		case <-ctx.Done():
			for i := range changes {
				if changes[i].Err == nil {
					changes[i].Err = unackedError{ctx.Err()}
				}
			}
			return
		}
	}
	t.awaitVisible(ctx, last)
}

// reserveChange reserves space for a new value. A deletion needs none.
func (t *Table) reserveChange(c *Change) (more int, err error) {
	if err := t.checkSize(c.Key, c.Value); err != nil || len(c.Value) == 0 {
		return 0, err
	}
	return t.reserve(c.Key, c.Value)
}
