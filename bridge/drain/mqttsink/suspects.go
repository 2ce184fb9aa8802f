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
	// A record counts as refused after PoisonFailures failures, over at least PoisonTime, if the broker has
	// taken another record between any two of them. After TroubleTime it counts as refused in any case: the
	// other records may fail for the same reason.
	PoisonFailures = 6
	PoisonTime     = 30 * time.Second
	TroubleTime    = 4 * time.Hour
	// suspectPause is the pause before a suspect is sent again. Other flows send their records first.
	suspectPause = 2 * time.Second
	// suspectTime is the time after its last failure until a suspect is forgotten.
	suspectTime = time.Hour
	// suspectsMax is the maximum number of suspects.
	suspectsMax = 256
)

// suspects are records that may be the reason for failures of a connection: the broker closes it, does not answer,
// or gives an answer with an unclear meaning. They are kept when the connection ends. See "Refused records" in doc.go.
type suspects struct {
	minTime time.Duration // PoisonTime, or less in tests

	mu  sync.Mutex
	all []*suspect // oldest first
}

// suspect is a range of records that were unanswered when a connection ended. One of them may be the reason.
type suspect struct {
	partition   metadata.PartitionID
	first, last int64
	alone       bool      // each record has to be sent alone
	latest      time.Time // when a connection ended last

	offset      int64     // the record that was sent alone and failed; valid if failures > 0
	failures    int       // number of failures of this record, each after the broker had taken another one
	since       time.Time // of the first failure
	cause       error     // of the last failure
	othersTaken bool      // the broker has taken another record since the last failure
	proven      bool      // this record is the reason

	held         bool  // this record is not sent now: a later one is sent first, as a probe
	probed       int64 // offset of the last probe
	probedBefore int64 // value of probed the last time that this record was held
}

// sendMode is the way in which a record is sent.
type sendMode uint8

const (
	together sendMode = iota // with other records in flight
	alone                    // no other record is in flight
	delayed                  // alone, after suspectPause
	held                     // not sent now, but after a probe
	probe                    // alone, before the held record: shows whether the broker takes any record
	omitted                  // not sent: see publisher.message
)

// find returns the suspect that has a record, or nil. The caller holds s.mu.
func (s *suspects) find(p metadata.PartitionID, offset int64) *suspect {
	for _, u := range s.all {
		if u.partition == p && u.first <= offset && offset <= u.last {
			return u
		}
	}
	return nil
}

// mode returns how to send a record. cause is the last failure if the record is held.
func (s *suspects) mode(p metadata.PartitionID, offset int64) (m sendMode, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch u := s.find(p, offset); {
	case u == nil || !u.alone:
		return together, nil
	case u.failures == 0 || u.offset != offset:
		return alone, nil
	case u.othersTaken || u.held:
		u.held = false
		return delayed, nil
	default:
		if u.probed == u.probedBefore { // all later records were probes already: begin again with the first one
			u.probed = offset
		}
		u.held, u.probedBefore = true, u.probed
		return held, u.cause
	}
}

// modeBehind returns how to send the record at offset, while the record at first is held. The mode is probe, unless the
// record was a probe before.
func (s *suspects) modeBehind(p metadata.PartitionID, first, offset int64) (m sendMode, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch u := s.find(p, first); {
	case u == nil:
		return probe, nil
	case offset <= u.probed:
		return held, u.cause
	default:
		u.probed = offset
		return probe, nil
	}
}

// arrived updates the suspects after the broker has taken a record. inOrder is false if a record before it has failed.
func (s *suspects) arrived(p metadata.PartitionID, offset int64, inOrder bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range s.all {
		u.othersTaken = true
		if inOrder && u.partition == p && u.first <= offset && offset <= u.last {
			u.first, u.failures = offset+1, 0
			if !u.alone { // the flow is not stuck. If a later record is the reason, it will be.
				u.first = u.last + 1
			}
		}
	}
	s.all = slices.DeleteFunc(s.all, func(u *suspect) bool { return u.first > u.last })
}

// add adds the records that were unanswered when a connection ended. If sure is set, or one of them was added before,
// each is sent alone from then on. That is slow, so it applies to one minWindow of them at a time.
func (s *suspects) add(p metadata.PartitionID, first, last int64, sure bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addLocked(p, first, min(last, first+minWindow-1), sure)
}

// addLocked implements add, and returns the suspect. The caller holds s.mu.
func (s *suspects) addLocked(p metadata.PartitionID, first, last int64, sure bool) *suspect {
	u := s.find(p, first)
	if u == nil {
		s.all = slices.DeleteFunc(s.all, func(v *suspect) bool { return time.Since(v.latest) > suspectTime })
		if len(s.all) == suspectsMax {
			s.all = s.all[1:]
		}
		u = &suspect{partition: p, first: first, alone: sure}
		s.all = append(s.all, u)
	} else {
		u.alone = true
	}
	u.last, u.latest = max(u.last, last), time.Now()
	return u
}

// addFailure counts a failure of a record that was sent alone. cause does not show whether the broker will ever take
// the record. addFailure returns cause, or a *drain.Error of kind Refused if the record is proven to be the
// reason.
func (s *suspects) addFailure(p metadata.PartitionID, offset int64, reason string, cause error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.addLocked(p, offset, offset, true)
	if u.failures == 0 || u.offset != offset {
		*u = suspect{partition: p, first: u.first, last: u.last, alone: true, latest: u.latest, offset: offset, since: time.Now(), othersTaken: true}
	}
	if u.othersTaken {
		u.failures++
	}
	u.cause, u.othersTaken = cause, false
	over := time.Since(u.since)
	u.proven = u.proven || u.failures >= PoisonFailures && over >= s.minTime || over >= TroubleTime
	if !u.proven {
		return cause
	}
	return &drain.Error{Kind: drain.Refused, Reason: reason, Err: fmt.Errorf("%w; it failed each time it was sent, for %s", cause, over.Round(time.Second))}
}
