package roster

import (
	"cmp"
	"fmt"
	"regexp"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/quota"
)

// Client describes a connection. A client is identified by its ID together with its user.
type Client struct {
	ID        string          `json:"id"`
	User      string          `json:"user,omitempty"`
	Address   string          `json:"address,omitempty"`
	Principal quota.Principal `json:"principal"`
	Protocol  string          `json:"protocol"`             // such as "3.1.1"
	KeepAlive time.Duration   `json:"keep_alive,omitempty"` // 0 if it has none
	HasWill   bool            `json:"will,omitempty"`
}

type key struct{ id, user string }

func (c *Client) key() key { return key{c.ID, c.User} }

// End describes how a connection ended.
type End struct {
	Reason    string        // in plain words
	Expected  bool          // the client said goodbye, or an operator locked it out
	Silence   time.Duration // how long the client had already been gone, as after a keep-alive timeout
	Messages  int64         // the number that it published on this connection
	TakenOver bool          // by another connection with its client ID
}

// Entry is the state of one client. Its fields are exported only so that a Snapshot can be encoded. Times count
// from the start of the roster that holds the entry, and may be negative.
type Entry struct {
	Client
	Connection uint32 `json:"connection"` // random; identifies the latest connection
	Gateway    string `json:"gateway"`    // of that connection
	Connected  bool   `json:"connected,omitempty"`
	Topic      uint32 `json:"topic,omitempty"` // checksum of a connection's first topic; 0 if the client has never published

	First time.Duration `json:"first"` // start of the first connection
	Since time.Duration `json:"since"` // start of the latest connection
	Seen  time.Duration `json:"seen"`  // last sign of life before Ended
	Ended time.Duration `json:"ended"` // the last disconnect

	Reason    string `json:"reason,omitempty"`    // for the last disconnect; "" if there was none
	Expected  bool   `json:"expected,omitempty"`  // as in End
	Presumed  bool   `json:"presumed,omitempty"`  // nobody saw the connection end, because its gateway went away
	Excused   bool   `json:"excused,omitempty"`   // dismissed or replaced, so it is not missing
	Forgotten bool   `json:"forgotten,omitempty"` // not listed; the entry remains so that no snapshot brings it back
	Stays     bool   `json:"stays,omitempty"`     // one of its connections has lasted for establishedAfter

	Sleep   time.Duration `json:"sleep,omitempty"`   // usual time between two connections
	Regular uint8         `json:"regular,omitempty"` // how often it has slept for about that long, up to maxRegular

	Restored bool          `json:"restored,omitempty"` // it was read from a File, and the client has not connected since
	Downtime time.Duration `json:"downtime,omitempty"` // how long the site has been down since Ended; that is not the client's fault

	Activity

	// Only the gateway of the latest connection knows these. They let Publish work without the lock.
	hasPublished bool          // on this connection
	noted        time.Duration // when Publish last set Published
	ownTopics    int           // how many of Topics this connection has used; they come first
}

const (
	// minActive separates devices from one-shot scripts, many of which exit without a DISCONNECT.
	minActive = 3 * time.Second
	// establishedAfter is how long a client must stay connected to count as more than a newcomer.
	establishedAfter = time.Minute

	minSleep   = 5 * time.Second // a shorter absence is just a reconnect
	minRegular = 3               // for a schedule; a person does not repeat a command that evenly
	maxRegular = 5
	lateSleeps = 3 // a client on a schedule is missing after this many times its usual sleep

	keepFor          = 7 * 24 * time.Hour
	keepGeneratedFor = 10 * time.Minute // for a transient client whose ID will not be used again
)

// generatedID matches the client IDs that the server and common tools make up for each run.
var generatedID = regexp.MustCompile(`^(auto-|mosq-|mosqpub|mosqsub|mqttjs_|mqttx_|mqtt-explorer-|paho)`)

// randomID matches what a name such as "line2-press14" lacks: a long number, a digit inside a word, a very long
// word, or a hexadecimal suffix. It also matches serial numbers, so it is only a hint.
var randomID = regexp.MustCompile(`\d{4}|\d[[:alpha:]]|[[:alnum:]]{20}|(\b|_)[[:xdigit:]]{4,}$`)

func (e *Entry) hasGeneratedID() bool { return generatedID.MatchString(e.ID) }

// mayBeRun reports whether the client has connected only once and briefly, under an ID that looks made up.
func (e *Entry) mayBeRun() bool {
	cameOnce := e.First == e.Since && !e.Stays
	return cameOnce && (e.hasGeneratedID() || randomID.MatchString(e.ID))
}

// script returns status.Device.Script for an offline client.
func (e *Entry) script(now time.Duration) string {
	switch {
	case e.isUnexpected(now) || !e.mayBeRun():
		return ""
	case e.hasGeneratedID():
		return fmt.Sprintf("%s %q", e.Address, e.User)
	}
	return fmt.Sprintf("%s %q %x", e.Address, e.User, e.Topic) // the topic tells devices with serial numbers apart
}

// isObserver reports whether the client is an application that someone runs to watch messages.
func (e *Entry) isObserver() bool { return e.Topic == 0 && e.hasGeneratedID() }

// wasActive reports whether an offline client meant to stay connected.
// A generated ID takes longer to count, since it is usually someone's experiment in a terminal.
func (e *Entry) wasActive() bool {
	if e.HasWill || e.Stays {
		return true
	}
	return e.Seen-e.Since >= minActive && !e.hasGeneratedID()
}

// isEstablished reports whether the client has shown that it is more than a passing client ID.
func (e *Entry) isEstablished() bool { return e.Stays || e.Regular >= minRegular }

// away returns how long an offline client has had to reconnect.
func (e *Entry) away(now time.Duration) time.Duration { return now - e.Ended - e.Downtime }

// isUnexpected reports whether the client is offline although it should be connected by now.
func (e *Entry) isUnexpected(now time.Duration) bool {
	if e.Connected || e.Excused || e.isObserver() {
		return false
	}
	died := !e.Expected && e.wasActive()
	overdue := now-e.Seen-e.Downtime > lateSleeps*e.Sleep
	switch {
	case e.Regular >= minRegular:
		return overdue
	case e.Regular > 0: // it may be a sleeping device that does not say goodbye
		return died && overdue
	}
	return died
}

// isMissing reports whether the client is unexpectedly offline, and has had the time to reconnect.
func (e *Entry) isMissing(now, grace time.Duration) bool {
	switch {
	case e.Presumed: // the client itself may need this long to notice
		grace += e.KeepAlive * 3 / 2
	case e.Restored: // it was saved as soon as it died, and would have been saved again if it had returned
		grace = 0
	}
	return e.isUnexpected(now) && e.away(now) >= grace
}

// absence returns status.Device.Absence for an offline client.
func (e *Entry) absence(now time.Duration) string {
	switch {
	case e.isUnexpected(now):
		return status.AbsenceUnexpected
	case e.hasGeneratedID(), !e.wasActive() && !e.isEstablished():
		return status.AbsenceTransient
	}
	return status.AbsenceExpected
}

// isDisposable reports whether the client is offline, and will neither be missed nor return under its ID.
func (e *Entry) isDisposable(now time.Duration) bool {
	isOrWasMissed := e.Excused || e.isUnexpected(now)
	return !e.Connected && e.hasGeneratedID() && !isOrWasMissed
}

func (e *Entry) isExpired(now time.Duration) bool {
	if e.isDisposable(now) {
		return e.away(now) > keepGeneratedFor
	}
	return !e.Connected && e.away(now) > keepFor
}

// follow copies the client's history from its previous entry to that of its new connection.
func (e *Entry) follow(previous *Entry) {
	e.First = previous.First
	e.Topic = previous.Topic
	e.Stays = previous.Stays
	e.Sleep = previous.Sleep
	e.Regular = previous.Regular
	e.Activity = previous.Activity
	if previous.Connected {
		e.PublishedStale = true
		e.Reason = "reconnected: " + previous.Gateway + " had failed, or had not noticed that it was gone"
		e.Ended = e.Since
		e.Stays = e.Stays || e.Since-previous.Since >= establishedAfter
		return
	}
	e.Reason = previous.Reason
	e.Ended = previous.Ended
	if !previous.Restored { // otherwise it may have tried earlier
		e.learnSleep(e.Since - previous.Seen)
	}
}

// learnSleep updates the schedule with the length of an absence. A well-known schedule survives one exception.
func (e *Entry) learnSleep(slept time.Duration) {
	switch asUsual := slept >= minSleep && (slept-e.Sleep).Abs() <= e.Sleep/4; {
	case asUsual:
		e.Regular = min(e.Regular+1, maxRegular)
	case e.Regular > minRegular:
		e.Regular = minRegular
	default:
		e.Sleep = slept
		e.Regular = 0
	}
}

// end marks the client as offline.
func (e *Entry) end(now time.Duration, how End) {
	// During a failover, a client may give up waiting for its CONNACK and try again. The operator needs the
	// reason why it had to connect at all.
	wasAttempt := how.TakenOver && how.Messages == 0 && now-e.Since < minActive
	if wasAttempt {
		how.Reason = cmp.Or(e.Reason, how.Reason)
	}
	e.Connected = false
	e.Ended = now
	e.Seen = max(e.Since, now-how.Silence)
	e.Stays = e.Stays || e.Seen-e.Since >= establishedAfter
	hasPassingID := e.hasGeneratedID() || e.mayBeRun()
	// Such as a mosquitto_pub that was interrupted while it waited for its PUBACK.
	wasOneShot := how.Messages == 1 && hasPassingID && !e.HasWill
	e.Reason = how.Reason
	e.Expected = how.Expected || wasOneShot
}

// presumeEnded marks the client as offline because its gateway is gone. silence is how old the last news of it is.
func (e *Entry) presumeEnded(now, silence time.Duration, reason string) {
	e.end(now, End{Reason: reason, Silence: silence})
	e.Presumed = true
	e.PublishedStale = true
}

// shift converts the entry's times to those of another roster.
func (e *Entry) shift(by time.Duration) {
	for _, t := range e.times() {
		*t += by
	}
}

// times returns the fields that hold a point in time.
func (e *Entry) times() []*time.Duration {
	all := []*time.Duration{&e.First, &e.Since, &e.Seen, &e.Ended}
	if e.Published != 0 {
		all = append(all, &e.Published)
	}
	return all
}
