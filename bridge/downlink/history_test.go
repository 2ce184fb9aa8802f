package downlink

import (
	"slices"
	"testing"
)

// While one command stays pending, more commands finish than the history has space for.
func TestLedgerEvictsOldestFinishedCommands(t *testing.T) {
	const size, capacity = 1 << 10, historyBytes >> 10
	l := &ledger{changes: map[string][]byte{}, topics: map[string]*topicLoad{}}
	l.resize(l.track(&entry{offset: 0, State: Pending}), size)
	l.resize(l.track(&entry{offset: 1, State: Delivered, ID: "its receipt is due"}), size)
	const end = 2 * capacity
	for offset := int64(2); offset < end; offset++ {
		l.resize(l.track(&entry{offset: offset, State: Delivered}), size)
		l.moveToHistory()
		l.evict(l.history.trim())
	}

	if len(l.entries) != 2 || l.activeBytes != 2*size {
		t.Errorf("the ledger tracks %d entries with %d bytes, want the two active ones", len(l.entries), l.activeBytes)
	}
	kept := len(l.history.entries)
	if kept > capacity || kept < capacity*9/10 {
		t.Errorf("the history has %d entries, want nearly %d", kept, capacity)
	}
	for offset := range int64(end) {
		want := offset < 2 || offset >= int64(end-kept)
		if _, isDeleted := l.changes[entryKey(offset)]; isDeleted == want || l.isRegistered(offset) != want {
			t.Fatalf("offset %d: deleted %t, registered %t; want it kept: %t", offset, isDeleted, l.isRegistered(offset), want)
		}
	}
}

// Commands finish in any order. The site then loses the newest ones, and will reuse their offsets.
func TestHistoryRemovesLostCommands(t *testing.T) {
	var h history
	for _, offset := range []int64{7, 2, 9, 5} {
		h.add(offset, 100)
	}
	if got := h.removeFrom(5); !slices.Equal(got, []int64{5, 7, 9}) || h.bytes != 100 {
		t.Errorf("removed %v and kept %d bytes, want 5, 7 and 9 removed and 100 bytes kept", got, h.bytes)
	}
}
