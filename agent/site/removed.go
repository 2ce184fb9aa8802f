package site

import (
	"context"
	"sync"

	"cistern/segstore"
)

// removedKey is the key for the id of the site that has removed this gateway. After a restart the gateway may reach no
// other one that could report that.
const removedKey = "site/removed"

// cleanRemovalKey has a value if the site in removedKey had all confirmed records without this gateway.
const cleanRemovalKey = "site/removed-cleanly"

// isRemovedCleanly reports whether a site has removed this gateway, and needs none of its records.
func isRemovedCleanly(state *segstore.State, site string) bool {
	return site != "" && string(state.Get(removedKey)) == site && len(state.Get(cleanRemovalKey)) > 0
}

// removal stores whether the site has removed this gateway. Devices can't connect to a removed gateway.
type removal struct {
	state *segstore.State

	mu      sync.Mutex
	removed bool
	gone    chan struct{} // closed when the site removes the gateway while this process runs
}

// newRemoval loads the state. site is the site in the quorum's file. It is "" after Folder.Forget: then the
// gateway may join the same site again.
func newRemoval(state *segstore.State, site string) (*removal, error) {
	r := &removal{state: state, gone: make(chan struct{})}
	switch by := string(state.Get(removedKey)); {
	case by == "":
	case site == "":
		return r, state.PutSync(removedKey, nil)
	default:
		r.removed = by == site
	}
	return r, nil
}

func (r *removal) isRemoved() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.removed
}

// remove notes that site has removed this gateway, and reports whether that is new. The note is durable at once:
// without it, Folder.Forget would keep logs that the site has gone on without.
func (r *removal) remove(site string, isClean bool) (isNew bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.removed {
		return false, nil
	}
	r.removed = true
	var clean []byte
	if isClean {
		clean = []byte{1}
	}
	r.state.Put(cleanRemovalKey, clean)
	close(r.gone)
	return true, r.state.PutSync(removedKey, []byte(site))
}

// clear notes that this gateway is a member. If it was removed while this process ran, it counts as removed until the next
// start, since its MQTT server has stopped.
func (r *removal) clear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	select {
	case <-r.gone:
	default:
		if r.removed {
			r.removed = false
			r.state.Put(removedKey, nil)
		}
	}
}

// WhileMember returns a part that calls run, and stops it when the site removes this gateway. So devices connect to
// another one.
func (s *Site) WhileMember(run func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		serving, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			select {
			case <-s.removal.gone:
				stop()
			case <-serving.Done():
			}
		}()
		err := run(serving)
		if err == nil {
			<-ctx.Done() // the other parts go on
		}
		return err
	}
}
