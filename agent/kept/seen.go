package kept

import (
	"fmt"
	"slices"

	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// A message can be in the queue twice if it was imported: a gateway that returns after an unclean election brings many that the
// site has too, and an import may be repeated after a crash. A retry therefore remembers which messages it has seen, and drops
// an imported one that is among them.

// messageID is the producer ID and the sequence number with which a message was first stored. Unlike its offset, they are unique
// even among copies of a disk.
type messageID struct{ producer, sequence int64 }

const idFormat = "%x/%d"

func (id messageID) String() string { return fmt.Sprintf(idFormat, id.producer, id.sequence) }

// idOf returns the ID of a message in a batch. It has no producer if a standalone gateway has stored it, and has not imported it.
func idOf(h *batch.Header, r *batch.Record) (id messageID, isImported bool) {
	if text := record.KeptIDOf(r); text != "" {
		_, err := fmt.Sscanf(text, idFormat, &id.producer, &id.sequence)
		return id, err == nil
	}
	return messageID{max(0, h.Producer.ID), int64(h.Producer.Sequence) + r.Offset - h.BaseOffset}, false
}

// seen is a set of message IDs, oldest first. Beyond maxSpans it forgets the oldest, which can only cause a duplicate.
type seen []span

// span holds the sequence numbers From to To-1 of a producer.
type span struct {
	Producer int64 `msgpack:"p"`
	From     int64 `msgpack:"f"`
	To       int64 `msgpack:"t"`
}

const maxSpans = 512

// visit adds a message, and reports whether it is an imported copy of one that the set had.
func (s *seen) visit(h *batch.Header, r *batch.Record) (isCopy bool) {
	id, isImported := idOf(h, r)
	if id.producer == 0 {
		return false
	}
	has := func(x span) bool { return x.Producer == id.producer && x.From <= id.sequence && id.sequence < x.To }
	if isImported && slices.ContainsFunc(*s, has) {
		return true
	}
	for i, x := range slices.Backward(*s) {
		if x.Producer == id.producer && x.To == id.sequence {
			(*s)[i].To++
			return false
		}
	}
	*s = append((*s)[max(0, len(*s)+1-maxSpans):], span{id.producer, id.sequence, id.sequence + 1})
	return false
}
