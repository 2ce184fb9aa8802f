package downlink

import (
	"cmp"
	"slices"
)

// history lists the table's inactive entries, which tell a lagging session which commands it has already
// received. There are thousands of them, and the ledger only evicts them, so it does not keep their contents.
type history struct {
	entries []historyEntry // sorted by offset
	bytes   int            // used in the table
}

type historyEntry struct {
	offset int64
	size   int
}

// search returns the index of the first entry at or above offset, and whether it is at offset.
func (h *history) search(offset int64) (i int, found bool) {
	return slices.BinarySearchFunc(h.entries, offset, func(e historyEntry, offset int64) int { return cmp.Compare(e.offset, offset) })
}

func (h *history) add(offset int64, size int) {
	i, _ := h.search(offset)
	h.entries = slices.Insert(h.entries, i, historyEntry{offset, size})
	h.bytes += size
}

// trim removes the oldest entries if the history exceeds historyBytes, and returns their offsets. It removes
// more than necessary, so that few writes contain evictions.
func (h *history) trim() []int64 {
	if h.bytes <= historyBytes {
		return nil
	}
	n := 0
	for kept := h.bytes; kept > historyBytes-historyBytes/32; n++ {
		kept -= h.entries[n].size
	}
	return h.remove(0, n)
}

// removeFrom removes the entries at or above offset, and returns their offsets.
func (h *history) removeFrom(offset int64) []int64 {
	i, _ := h.search(offset)
	return h.remove(i, len(h.entries))
}

func (h *history) remove(from, to int) (offsets []int64) {
	for _, e := range h.entries[from:to] {
		h.bytes -= e.size
		offsets = append(offsets, e.offset)
	}
	h.entries = slices.Delete(h.entries, from, to)
	return offsets
}
