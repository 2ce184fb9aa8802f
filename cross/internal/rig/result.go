package rig

import (
	"encoding/json"
	"fmt"
	"hash/maphash"
)

// Result is the outcome of comparing a ledger with the records upstream.
type Result struct {
	Tally
	Topics         int
	Arrived        int64   // records upstream
	ArrivedUnacked int64   // messages that arrived upstream without having been acknowledged
	Lost           int64   // acknowledged messages that are missing upstream
	Duplicated     int64   // copies of a message beyond the first
	Reordered      int64   // messages that arrived after a newer one on the same topic
	Invented       int64   // records that were never published, or were altered
	Example        string  // describes the first fault
	Faults         []Fault // every message that was lost, duplicated, reordered or invented
}

// Fault is a message that was lost, duplicated, reordered or invented.
type Fault struct {
	Kind  string // one of the constants below
	Topic string
	Seq   int64
	After int64 // for a reordered message, the number of the newer one that preceded it
}

// Values of Fault.Kind.
const (
	Lost       = "lost"
	Duplicated = "duplicated"
	Reordered  = "out of order"
	Invented   = "invented"
)

// OK reports whether there were no faults.
func (r Result) OK() bool {
	exactlyOnce := r.Lost == 0 && r.Duplicated == 0
	return exactlyOnce && r.Reordered == 0 && r.Invented == 0
}

// Compare compares the ledger with the records upstream. The each function must call visit for every record,
// in the order in which the upstream stores them.
func (l *Ledger) Compare(each func(visit func(topic string, payload []byte)) error) (Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := Result{Tally: Tally{l.published, l.acked, l.abandoned}, Topics: len(l.topics)}
	for _, entries := range l.topics {
		for i := range entries {
			entries[i].arrived = 0
		}
	}
	newest := make(map[string]int64)
	err := each(func(topic string, payload []byte) { l.addRecord(&r, newest, topic, payload) })
	if err != nil {
		return r, err
	}
	for topic, entries := range l.topics {
		for i, e := range entries {
			switch {
			case e.acked && e.arrived == 0:
				r.Lost++
				r.addFault(Lost, topic, int64(i)+1)
			case !e.acked && e.arrived > 0:
				r.ArrivedUnacked++
			}
		}
	}
	return r, nil
}

// addRecord adds a record from the upstream to the result. newest holds the highest sequence number seen so
// far for each topic.
func (l *Ledger) addRecord(r *Result, newest map[string]int64, topic string, payload []byte) {
	r.Arrived++
	seq, err := Sequence(payload)
	entries := l.topics[topic]
	published := err == nil && seq >= 1 && seq <= int64(len(entries))
	if !published || entries[seq-1].hash != maphash.Bytes(l.seed, payload) {
		r.Invented++
		r.addFault(Invented, topic, seq)
		return
	}
	e := &entries[seq-1]
	e.arrived++
	switch {
	case e.arrived > 1:
		r.Duplicated++
		r.addFault(Duplicated, topic, seq)
	case seq < newest[topic]:
		r.Reordered++
		r.addFault(Reordered, topic, seq)
		r.Faults[len(r.Faults)-1].After = newest[topic]
	default:
		newest[topic] = seq
	}
}

func (r *Result) addFault(kind, topic string, seq int64) {
	r.Faults = append(r.Faults, Fault{Kind: kind, Topic: topic, Seq: seq})
	if r.Example == "" {
		r.Example = fmt.Sprintf("%s: %s number %d", kind, topic, seq)
	}
}

// Sequence returns the "seq" field of a JSON payload.
func Sequence(payload []byte) (int64, error) {
	var m struct {
		Seq *int64 `json:"seq"`
	}
	if err := json.Unmarshal(payload, &m); err != nil {
		return 0, err
	}
	if m.Seq == nil {
		return 0, fmt.Errorf("no seq in %.60q", payload)
	}
	return *m.Seq, nil
}
