package quorum

import (
	"errors"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// Hint returns the image that would result if every entry in this gateway's log were committed. It lets a
// gateway that starts without its peers see the site's streams. Raft learns the commit index only after
// contacting a majority, so no decision may be based on the result. Call Hint after Open and before Run.
func (q *Quorum) Hint() *metadata.Image {
	image := q.Image()
	last, err := q.store.LastIndex()
	if err != nil {
		return image
	}
	for index := image.Index + 1; index <= last; index++ {
		var l raft.Log
		if err := q.store.GetLog(index, &l); errors.Is(err, raft.ErrLogNotFound) {
			continue // compacted into a snapshot
		} else if err != nil {
			return image
		}
		if l.Type != raft.LogCommand {
			continue
		}
		c, err := decodeChange(l.Data)
		if err != nil {
			return image
		}
		next, _, err := applyGuarded(image, index, c)
		if err != nil {
			return image
		}
		image = next
	}
	return image
}

// Close closes the file of a Quorum that was never run. Otherwise it does nothing, because Run closes the
// file. Errors come from the file system.
func (q *Quorum) Close() error {
	if chans.IsReady(q.stopping) || chans.IsReady(q.started) {
		return nil
	}
	return q.store.close()
}
