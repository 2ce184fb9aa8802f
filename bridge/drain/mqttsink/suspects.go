package mqttsink

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
)

const (
	// A record counts as rejected after PoisonFailures failures over at least PoisonTime, provided that the
	// broker accepted another record between each two of them. After PoisonTimeout it counts as rejected
	// regardless, since the other records may be failing for the same reason.
	PoisonFailures = 6
	PoisonTime     = 30 * time.Second
	PoisonTimeout  = 4 * time.Hour
	// suspectDelay is the delay before a suspect is resent, which lets other flows send their records first.
	suspectDelay = 2 * time.Second
	// suspectTTL is how long a suspect is remembered after its last failure.
	suspectTTL = time.Hour
	// maxSuspects is the maximum number of suspects.
	maxSuspects = 256
)

// suspects tracks the records that may be causing a connection to fail, whether the broker closes it, does
// not respond, or returns an ambiguous reason code. They are remembered across connections. See "Rejected
// records" in the package documentation.
type suspects struct {
	minTime time.Duration // PoisonTime, or less in tests

	mu      sync.Mutex
	all     []*suspect           // oldest first
	blocked metadata.PartitionID // the last flow in which the broker has accepted a record behind a failed one
}

// suspect is a range of records that were in flight when a connection closed. One of them may be the cause.
type suspect struct {
	partition   metadata.PartitionID
	first, last int64
	isolate     bool      // each record must be sent on its own
	latest      time.Time // when a connection last closed

	offset         int64     // the record that failed when sent on its own; valid if failures > 0
	failures       int       // failures of this record, counting only those after the broker had accepted another record
	since          time.Time // time of the first failure
	cause          error     // the most recent failure
	othersAccepted bool      // the broker has accepted another record since the last failure
	proven         bool      // this record is known to be the cause

	held         bool  // this record is held back while a later one is sent as a probe
	probed       int64 // offset of the last probe
	probedBefore int64 // value of probed the last time that this record was held
	// seeksOtherTopic makes the next probe the first record whose topic has not failed. Thousands may be refused like this one.
	seeksOtherTopic bool
}

// sendMode determines how a record is sent.
type sendMode uint8

const (
	pipelined      sendMode = iota // with other records in flight
	isolated                       // with no other record in flight
	delayed                        // on its own, after suspectDelay
	doubted                        // on its own, and rejected if it fails; see refusals.isDoubted
	held                           // held back until after a probe
	probe                          // on its own, ahead of the held record, to see whether the broker accepts any record
	omitted                        // not sent; see publisher.message
	checked                        // at QoS 0 and on its own; see qos0Checks
	unacknowledged                 // sent at QoS 0, so it shows nothing about the broker
)

// find returns the suspect that contains a record, or nil. The caller must hold s.mu.
func (s *suspects) find(p metadata.PartitionID, offset int64) *suspect {
	for _, u := range s.all {
		if u.contains(p, offset) {
			return u
		}
	}
	return nil
}

// contains reports whether the record at offset in partition p is in the suspect's range.
func (s *suspect) contains(p metadata.PartitionID, offset int64) bool {
	return s.partition == p && s.first <= offset && offset <= s.last
}

// mode returns how to send a record. cause is the last failure if the record is held.
func (s *suspects) mode(p metadata.PartitionID, offset int64) (m sendMode, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch u := s.find(p, offset); {
	case u == nil || !u.isolate:
		return pipelined, nil
	case u.failures == 0 || u.offset != offset:
		return isolated, nil
	case u.othersAccepted || u.held:
		u.held = false
		return delayed, nil
	case u.seeksOtherTopic:
		u.held = true
		return held, u.cause
	default:
		if u.probed == u.probedBefore { // every later record has already served as a probe, so start over with the first
			u.probed = offset
		}
		u.held = true
		u.probedBefore = u.probed
		return held, u.cause
	}
}

// modeAfterHeld returns how to send the record at offset while the record at first is held back. The record is
// sent as a probe unless it has already served as one. hasFailed tells whether another one on its topic has failed.
func (s *suspects) modeAfterHeld(p metadata.PartitionID, first, offset int64, hasFailed bool) (m sendMode, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch u := s.find(p, first); {
	case u == nil, u.seeksOtherTopic && !hasFailed:
		return probe, nil
	case u.seeksOtherTopic, offset <= u.probed:
		return held, u.cause
	default:
		u.probed = offset
		return probe, nil
	}
}

// delay returns how long a flow waits before it resends a suspect, given the usual time. Each failure interrupts the
// others, so one flow goes first until it has its proof: the one that is known to hold up good records.
func (s *suspects) delay(p metadata.PartitionID, usual time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blocked == p || s.blocked == (metadata.PartitionID{}) {
		return usual
	}
	return 2 * usual
}

// probeAgain makes another probe follow at once, on another topic, while the record at offset stays held back.
func (s *suspects) probeAgain(p metadata.PartitionID, offset int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if u := s.find(p, offset); u != nil {
		u.held = false
		u.seeksOtherTopic = true
	}
}

// arrived updates the suspects after the broker has accepted a record. inOrder is false if an earlier record
// has failed.
func (s *suspects) arrived(p metadata.PartitionID, offset int64, inOrder bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !inOrder {
		s.blocked = p
	}
	for _, u := range s.all {
		u.othersAccepted = true
		if inOrder && u.contains(p, offset) {
			u.first = offset + 1
			u.failures = 0
			if !u.isolate { // the flow is not stuck; if a later record is the cause, it will get stuck there
				u.first = u.last + 1
			}
		}
	}
	s.all = slices.DeleteFunc(s.all, func(u *suspect) bool { return u.first > u.last })
}

// add adds the records that were in flight when a connection closed. If certain is set, or one of them was
// already a suspect, each is sent on its own from then on. That is slow, so it applies to at most minWindow
// records at a time.
func (s *suspects) add(p metadata.PartitionID, first, last int64, certain bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addLocked(p, first, min(last, first+minWindow-1), certain)
}

// addLocked implements add and returns the suspect. The caller must hold s.mu.
func (s *suspects) addLocked(p metadata.PartitionID, first, last int64, certain bool) *suspect {
	u := s.find(p, first)
	if u == nil {
		s.all = slices.DeleteFunc(s.all, func(v *suspect) bool { return time.Since(v.latest) > suspectTTL })
		if len(s.all) == maxSuspects {
			s.all = s.all[1:]
		}
		u = &suspect{partition: p, first: first, isolate: certain}
		s.all = append(s.all, u)
	} else {
		u.isolate = true
	}
	u.last = max(u.last, last)
	u.latest = time.Now()
	return u
}

// addFailure counts a failure of a record that was sent on its own, where cause does not reveal whether the
// broker will ever accept the record. It returns cause, or a *drain.Error of kind drain.Rejected once the
// record is proven to be at fault. One failure is enough if isDoubted is set.
func (s *suspects) addFailure(p metadata.PartitionID, offset int64, isDoubted bool, reason string, cause error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.addLocked(p, offset, offset, true)
	if u.failures == 0 || u.offset != offset {
		*u = suspect{partition: p, first: u.first, last: u.last, isolate: true, latest: u.latest, offset: offset, since: time.Now(), othersAccepted: true}
	}
	if u.othersAccepted {
		u.failures++
	} else { // the broker may refuse certain topics, or certain payloads on the only topic
		u.seeksOtherTopic = !u.seeksOtherTopic
	}
	u.cause = cause
	u.othersAccepted = false
	over := time.Since(u.since)
	failedRepeatedly := u.failures >= PoisonFailures && over >= s.minTime
	if isDoubted || failedRepeatedly || over >= PoisonTimeout {
		u.proven = true
	}
	if !u.proven {
		return cause
	}
	proof := fmt.Sprintf("it failed each time it was sent, for %s", over.Round(time.Second))
	if u.failures < PoisonFailures && over < PoisonTimeout {
		proof = "its topic keeps failing, while the broker accepts others"
	}
	return &drain.Error{Kind: drain.Rejected, Reason: reason, Err: fmt.Errorf("%w; %s", cause, proof)}
}
