package roster

import (
	"hash/crc32"
	"slices"
	"time"

	"cistern/bridge/status"
)

// Activity is what a client has published, on all its connections. The payloads are only in the logs.
type Activity struct {
	Published      time.Duration `json:"published,omitempty"`       // its last message; 0 if none is known
	PublishedStale bool          `json:"published_stale,omitempty"` // as in status.Device

	Topics     []string `json:"topics,omitempty"` // shared between copies of an entry, so never modified in place
	MoreTopics bool     `json:"more_topics,omitempty"`
	// Fingerprints has the last message on each of Topics, and is shared likewise. It is shorter if an earlier
	// version wrote the entry.
	Fingerprints []*fingerprint `json:"fingerprints,omitempty"`

	LongestPause time.Duration `json:"longest_pause,omitempty"` // between two messages of one connection
	Pauses       uint8         `json:"pauses,omitempty"`        // how many have been measured, up to minPauses
}

const (
	maxTopicBytes      = 128         // of a topic that is listed for a client
	publishedPrecision = time.Second // of Activity.Published
	minPauses          = 3           // before a client can be silent
	latePauses         = 3           // a client is silent after this many times its longest pause
	syncsPerActivity   = 12          // exchanges for each one that is only due to messages; a minute in a small site
	keepDisplacedFor   = time.Minute // see Roster.displace
)

// Publish records a message. Calls for one connection must not be concurrent, which lets it skip the lock for
// most messages of a busy client.
func (r *Roster) Publish(e *Entry, topic []byte) {
	now := r.now()
	isDue := !e.hasPublished || now-e.noted >= publishedPrecision
	if !isDue && !e.changesTopics(topic) { // until its first message, inherit may change the topics
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	changesTopics := e.changesTopics(topic)
	learnsRhythm := isDue && e.Pauses == minPauses-1
	if changesTopics || learnsRhythm || !e.hasPublished {
		r.version.Changes++
	}
	switch {
	case changesTopics && e.fits(topic):
		e.addTopic(string(topic))
	case changesTopics:
		e.MoreTopics = true
	}
	switch {
	case !e.hasPublished:
		e.Topic = max(1, crc32.ChecksumIEEE(topic))
	case isDue:
		e.LongestPause = max(e.LongestPause, now-e.noted)
		e.Pauses = min(e.Pauses+1, minPauses)
	}
	e.hasPublished = true
	e.noted = now
	e.Published = now
	e.PublishedStale = false
	r.hasNewActivity = true
}

// changesTopics reports whether a message changes Topics or MoreTopics.
func (e *Entry) changesTopics(topic []byte) bool {
	return e.ownIndex(topic) < 0 && (e.fits(topic) || !e.MoreTopics)
}

// ownIndex returns the index of a topic that this connection has used, or -1.
func (e *Entry) ownIndex(topic []byte) int {
	return slices.IndexFunc(e.Topics[:e.ownTopics], func(t string) bool { return t == string(topic) })
}

func (e *Entry) fits(topic []byte) bool {
	return e.ownTopics < status.MaxDeviceTopics && len(topic) <= maxTopicBytes
}

// addTopic lists a topic that is new to this connection. Those of earlier connections make room for it.
func (e *Entry) addTopic(topic string) {
	topics := slices.Clone(e.Topics)
	fingerprints := make([]*fingerprint, len(topics), len(topics)+1)
	copy(fingerprints, e.Fingerprints)
	if i := slices.Index(topics, topic); i >= 0 {
		topics = slices.Delete(topics, i, i+1)
		fingerprints = slices.Delete(fingerprints, i, i+1)
	}
	n := min(len(topics)+1, status.MaxDeviceTopics)
	e.MoreTopics = e.MoreTopics || n == len(topics)
	e.Topics = slices.Insert(topics, e.ownTopics, topic)[:n]
	e.Fingerprints = slices.Insert(fingerprints, e.ownTopics, new(fingerprint))[:n]
	e.ownTopics++
}

// isSilent reports whether the client is connected but seems to have stopped publishing. One that has just
// connected gets the time to start.
func (e *Entry) isSilent(now time.Duration) bool {
	pause := now - max(e.Published, e.Since)
	return e.Connected && e.Pauses >= minPauses && pause > max(minSilence, latePauses*e.LongestPause)
}

// shareActivity changes the version from time to time while clients publish, so that the other gateways know
// roughly when they last did, in case this one dies. r.mu must be held.
func (r *Roster) shareActivity(now time.Duration) {
	if r.hasNewActivity && now-r.activityShared >= syncsPerActivity*r.syncInterval() {
		r.hasNewActivity = false
		r.activityShared = now
		r.version.Changes++
	}
}

// displacedEntry is an entry that was dropped or replaced at a time.
type displacedEntry struct {
	entry *Entry
	at    time.Duration
}

// hasActivity reports whether the entry knows of a message that is still worth remembering.
func (e *Entry) hasActivity() bool { return e.Published != 0 && !e.Forgotten }

// displace keeps an entry for a while after it was dropped or replaced. A client can connect to a gateway that has not heard of
// it yet, as in a rolling restart, and would otherwise lose its Activity. r.mu must be held.
func (r *Roster) displace(e *Entry) {
	if !e.hasActivity() {
		return
	}
	if _, isKnown := r.displaced[e.key()]; !isKnown {
		r.version.Changes++
	}
	r.displaced[e.key()] = displacedEntry{e, r.now()}
}

// inherit copies the Activity of another entry, unless the roster knows of a message from that client. r.mu must be held.
func (r *Roster) inherit(other *Entry) {
	e := r.entries[other.key()]
	lacksActivity := e != nil && e.Published == 0
	if !lacksActivity || !other.hasActivity() {
		return
	}
	e.Activity = other.Activity
	e.PublishedStale = true
	if e.Gateway == r.gateway {
		r.version.Changes++
	}
}
