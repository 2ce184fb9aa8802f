package site

import (
	"context"
	"sync"

	"cistern/segstore"
)

// removedKey is the state key for the ID of the site that has removed this gateway. It is stored because
// after a restart the gateway may not reach any peer that could tell it.
const removedKey = "site/removed"

// cleanRemovalKey is set if the site in removedKey had all acknowledged records without this gateway.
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

// newRemoval loads the removal state. site is the site ID in the quorum's file. It is "" after Dir.Forget, in
// which case the gateway may rejoin the same site.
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

// remove records that site has removed this gateway, and reports whether that is new. The entry is synced
// immediately, because without it Dir.Forget would keep logs that the site has moved on from.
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

// clear records that this gateway is a member. If it was removed while this process was running, it still
// counts as removed until the next start, because its MQTT server has stopped.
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

// WhileMember wraps run so that it is stopped when the site removes this gateway, which makes devices connect
// to another gateway.
func (s *ReplicatedSite) WhileMember(run func(context.Context) error) func(context.Context) error {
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
			<-ctx.Done() // the other components keep running
		}
		return err
	}
}
