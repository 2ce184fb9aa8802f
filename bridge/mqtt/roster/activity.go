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

	LongestPause time.Duration `json:"longest_pause,omitempty"` // between two messages of one connection
	Pauses       uint8         `json:"pauses,omitempty"`        // how many have been measured, up to minPauses
}

const (
	maxTopicBytes      = 128         // of a topic that is listed for a client
	publishedPrecision = time.Second // of Activity.Published
	minPauses          = 3           // before a client can be silent
	latePauses         = 3           // a client is silent after this many times its longest pause
	syncsPerActivity   = 12          // exchanges for each one that is only due to messages; a minute in a small site
)

// Publish records a message. Calls for one connection must not be concurrent, which lets it skip the lock for
// most messages of a busy client.
func (r *Roster) Publish(e *Entry, topic []byte) {
	now := r.now()
	isKnown := slices.ContainsFunc(e.Topics[:e.ownTopics], func(t string) bool { return t == string(topic) })
	fits := e.ownTopics < status.MaxDeviceTopics && len(topic) <= maxTopicBytes
	changesTopics := !isKnown && (fits || !e.MoreTopics)
	isDue := !e.hasPublished || now-e.noted >= publishedPrecision
	if !changesTopics && !isDue {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if changesTopics || !e.hasPublished {
		r.version.Changes++
	}
	switch {
	case changesTopics && fits:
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

// addTopic lists a topic that is new to this connection. Those of earlier connections make room for it.
func (e *Entry) addTopic(topic string) {
	earlier := slices.DeleteFunc(slices.Clone(e.Topics[e.ownTopics:]), func(t string) bool { return t == topic })
	all := slices.Concat(e.Topics[:e.ownTopics], []string{topic}, earlier)
	e.Topics = all[:min(len(all), status.MaxDeviceTopics)]
	e.MoreTopics = e.MoreTopics || len(all) > len(e.Topics)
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
