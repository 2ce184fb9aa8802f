package uplink

import (
	"encoding/binary"
	"time"

	"cistern/segstore"
)

// noteTTL is how long the status shows possible duplicates and replaced timestamps after the last of them.
const noteTTL = 24 * time.Hour

// notes is a drain.State whose entries expire noteTTL after their last write. It goes by the store's age, so neither
// a wrong clock nor days without power can hide a note before anyone could see it.
type notes struct{ store *segstore.Store }

func writtenKey(key string) string { return key + "/written" }

func (n notes) Get(key string) []byte {
	written, _ := binary.Varint(n.store.State().Get(writtenKey(key))) // 0 without an entry
	if n.store.Age()-time.Duration(written) >= noteTTL {
		return nil
	}
	return n.store.State().Get(key)
}

func (n notes) Put(key string, value []byte) {
	n.store.State().Put(writtenKey(key), binary.AppendVarint(nil, int64(n.store.Age())))
	n.store.State().Put(key, value)
}

func (n notes) PutSync(key string, value []byte) error {
	n.Put(key, value)
	return n.store.SaveState()
}
