package interest

import "context"

// A live interest is that of an MQTT subscription, which receives messages ahead of their commit; see package relay. It
// tells the gateways where to send those, and unlike other interests, it does not keep their records from waiting.

// ThisGateway is the name of this gateway in a [Target].
const ThisGateway = ""

// Target is a gateway with a live interest in a topic.
type Target struct {
	Gateway string
	// Version changes whenever the gateway gains a live interest.
	Version uint64
}

// AddLive registers a live interest in the topics that match an MQTT filter, until RemoveLive is called. It does not block.
func (r *Registry) AddLive(filter string) { r.add(liveKey(filter)) }

// RemoveLive undoes one AddLive.
func (r *Registry) RemoveLive(filter string) { r.remove(liveKey(filter)) }

// AwaitLive is like [Registry.Await], but registers a live interest.
func (r *Registry) AwaitLive(ctx context.Context, filters []string) (release func()) {
	return r.await(ctx, filters, liveKey)
}

// AppendTargets appends the gateways that may have a live interest in a topic. It does not block.
func (r *Registry) AppendTargets(targets []Target, topic string) []Target {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.local.live.matches(topic) {
		targets = append(targets, Target{ThisGateway, r.local.liveVersion})
	}
	for name, p := range r.peers {
		if p.interests.live.matches(topic) {
			targets = append(targets, Target{name, p.interests.liveVersion})
		}
	}
	return targets
}

// IsTarget reports whether AppendTargets would list a gateway.
func (r *Registry) IsTarget(gateway, topic string) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if p := r.peers[gateway]; p != nil {
		return p.interests.live.matches(topic)
	}
	return gateway == ThisGateway && r.local.live.matches(topic)
}

// interests holds the keys of one gateway. The zero value is empty.
type interests struct {
	waiting     set // all but the live ones
	live        set
	liveVersion uint64 // see Target
}

// setOf returns the set in which k belongs.
func (i *interests) setOf(k key) *set {
	if k.isLive() {
		return &i.live
	}
	return &i.waiting
}

// addTo adds k to a gateway's interests, and reports whether it is new. r.mu must be held.
func (r *Registry) addTo(i *interests, k key) (isNew bool) {
	isNew = i.setOf(k).add(k)
	if isNew && k.isLive() {
		r.liveAdditions++
		i.liveVersion = r.liveAdditions
	}
	return isNew
}
