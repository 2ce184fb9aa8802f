package health

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// A report that stays upstream under a key that is no longer used keeps its site from being complete. Only the gateways
// know which keys those are, and the uplink may be down when they find out. So they store the keys, and send
// tombstones later.

// postedStateKey is the key of the state entry that holds this gateway's instance ID, followed by the keys under
// which the upstream may have its reports, one per line.
const postedStateKey = "reports/key"

func (r *Reports) postedKeys() []string {
	keys, isOwn := strings.CutPrefix(string(r.cfg.Store.State().Get(postedStateKey)), r.cfg.InstanceID)
	if !isOwn {
		return nil // a cloned disk holds the original's keys, but under a different instance ID
	}
	return strings.FieldsFunc(keys, func(c rune) bool { return c == '\n' })
}

// previousKeys returns api.Report.PreviousKeys. A gateway's key changes when it is renamed, and when it joins or
// leaves a site.
func (r *Reports) previousKeys(g *api.Gateway) []string {
	return slices.DeleteFunc(r.postedKeys(), func(key string) bool { return key == api.ReportKey(g.Site, g.Name, g.ID) })
}

// rememberKey makes one of this gateway's keys durable before its first use.
func (r *Reports) rememberKey(key string) {
	if keys := r.postedKeys(); !slices.Contains(keys, key) {
		value := r.cfg.InstanceID + strings.Join(append(keys, key), "\n")
		_ = r.cfg.Store.State().PutSync(postedStateKey, []byte(value)) // a broken disk must be reported too
	}
}

// deleteOwn sends tombstones for some of this gateway's keys, and forgets them. It reports whether it succeeded.
func (r *Reports) deleteOwn(ctx context.Context, keys []string) bool {
	for _, key := range keys {
		if !r.post(ctx, key, nil) {
			return false
		}
		rest := slices.DeleteFunc(r.postedKeys(), func(other string) bool { return other == key })
		r.cfg.Store.State().Put(postedStateKey, []byte(r.cfg.InstanceID+strings.Join(rest, "\n")))
	}
	return true
}

// membersStateKey is the key of the state entry that holds memberKeys as JSON.
const membersStateKey = "reports/members"

// memberKeys holds the keys of the site's other gateways.
type memberKeys struct {
	// Store is the ID with which this gateway was registered. It survives a promotion or a recovery, which change
	// all keys, but not a move to another site. The gateways that stay behind then may still have a backlog.
	Store   string         `json:"store"`
	Current []string       `json:"current"`
	Stale   map[string]int `json:"stale"` // with the number of tombstones to send
}

// removedTombstones is the number of tombstones for a removed gateway. Its last report may arrive after the first one.
const removedTombstones = 2

func (k *memberKeys) addStale(key string, tombstones int) {
	if len(k.Stale) < metadata.MaxMembers { // a site without an uplink never sends any
		k.Stale[key] = tombstones
	}
}

// currentMembers returns the keys that the other members use now. It returns false until this process has registered:
// before that, the metadata may be an old one that Raft is replaying.
func (r *Reports) currentMembers() (memberKeys, bool) {
	node, incarnation := r.cfg.Site.Registration()
	image := r.cfg.Site.Agreed()
	if r.cfg.Site.IsStandalone() || incarnation == 0 || image.Incarnation(node) < incarnation {
		return memberKeys{}, false
	}
	k := memberKeys{Store: image.Members[node].StoreID, Stale: map[string]int{}}
	for id, m := range image.Members {
		if id != node {
			k.Current = append(k.Current, api.ReportKey(r.cfg.File.Gateway.Site, m.Name, ShortID(image.Site)))
		}
	}
	slices.Sort(k.Current)
	return k, true
}

// storedMembers returns the stored keys. Stale is nil if there are none.
func (r *Reports) storedMembers() (k memberKeys) {
	_ = json.Unmarshal(r.cfg.Store.State().Get(membersStateKey), &k) // there may be no entry
	return k
}

func (r *Reports) storeMembers(k memberKeys) {
	value, _ := json.Marshal(k) // plain fields
	if state := r.cfg.Store.State(); !slices.Equal(value, state.Get(membersStateKey)) {
		_ = state.PutSync(membersStateKey, value) // a broken disk must be reported too
	}
}

// checkMembers makes a report due at once if the members have changed, so that their keys are stored before anything
// else happens to the site.
func (r *Reports) checkMembers() {
	if k, ok := r.currentMembers(); ok && !slices.Equal(k.Current, r.checkedMembers) {
		r.checkedMembers = k.Current
		chans.Wake(r.urgent)
	}
}

// trackMembers completes k, which is from currentMembers, with the keys that are no longer used, and stores it.
func (r *Reports) trackMembers(k memberKeys, reports []report) {
	if before := r.storedMembers(); before.Store == k.Store {
		k.Stale = before.Stale
		for _, key := range before.Current {
			if !slices.Contains(k.Current, key) {
				k.addStale(key, removedTombstones)
				r.fleet.Add(key[:strings.LastIndex(key, "@")], nil, time.Now()) // see Reports.key
			}
		}
	}
	for _, one := range reports[1:] { // that gateway may fail, or lose its uplink, before it can delete them itself
		hasJoined := slices.Contains(k.Current, api.ReportKey(r.cfg.File.Gateway.Site, one.gateway, one.id))
		for _, key := range one.previousKeys {
			if hasJoined && !r.inherited[key] {
				r.inherited[key] = true
				k.addStale(key, 1)
			}
		}
	}
	for _, key := range k.Current {
		delete(k.Stale, key)
	}
	r.storeMembers(k)
}

// deleteStale sends a tombstone for each key that the other gateways no longer use.
func (r *Reports) deleteStale(ctx context.Context) {
	k := r.storedMembers()
	for key := range k.Stale {
		if !r.post(ctx, key, nil) {
			break
		}
		k.Stale[key]--
		if k.Stale[key] == 0 {
			delete(k.Stale, key)
		}
	}
	r.storeMembers(k)
}
