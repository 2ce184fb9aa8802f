// Package incident feeds log messages into the health summary. It is meant for events that leave behind no
// state from which a warning could be derived, such as a failed search or a recovered panic.
//
// Code that logs such an event adds the attribute for its kind:
//
//	log.Warn("the search failed, so messages may be stored twice", incident.Duplicates.Attr(), "error", err)
//
// A gateway's logger passes all messages to a [Recorder], and the gateway's status shows a warning for each
// kind that occurred recently.
package incident

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// Kind classifies an event by what it means for an operator.
type Kind string

// The kinds of incidents.
const (
	Panic          Kind = "panic"           // a bug that the process survived
	DiskDamage     Kind = "disk_damage"     // the data directory is missing something that was written and flushed
	TornCommit     Kind = "torn_commit"     // the last commit before a crash can't be read
	Duplicates     Kind = "duplicates"      // records may be stored or drained twice
	StateLost      Kind = "state_lost"      // sessions, users, retained messages, wills or group offsets are missing or stale
	MessagesMissed Kind = "messages_missed" // messages did not reach a subscriber, or did not cross a bridge
	UpstreamLoss   Kind = "upstream_loss"   // the upstream has lost records, by a restore or with its topic
	TaskFailed     Kind = "task_failed"     // a background task failed, and no other warning reports it
)

const (
	key          = "incident"
	maxTextBytes = 400
)

// omitted lists the attributes that appear only in the log. The status is shown to users who are not allowed
// to see device names and topics, and a stack trace is too long for it.
var omitted = []string{key, "client", "group", "message", "principal", "stack"}

// Attr returns the attribute that marks a log message as an incident. The message must be logged at level
// Warn or Error.
func (k Kind) Attr() slog.Attr { return slog.String(key, string(k)) }

// Incident summarizes the events of one kind since the process started.
type Incident struct {
	Kind    Kind    `json:"kind"`
	Count   int64   `json:"count"`   // number of log messages, which may be rate-limited
	Text    string  `json:"text"`    // the last message, with its attributes
	Seconds float64 `json:"seconds"` // age of the last message

	at time.Time
}

// Recorder tracks a gateway's incidents. The zero value is ready to use.
type Recorder struct {
	mu  sync.Mutex
	all []Incident
}

// Watch returns a logger that writes to log and also records incidents, regardless of log's level.
func (r *Recorder) Watch(log *slog.Logger) *slog.Logger {
	return slog.New(slog.NewMultiHandler(log.Handler(), handler{recorder: r}))
}

// All returns the incidents in order of first occurrence.
func (r *Recorder) All() []Incident {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := slices.Clone(r.all)
	for i := range all {
		all[i].Seconds = time.Since(all[i].at).Seconds()
	}
	return all
}

// Restore adds the incidents of an earlier process, skipping kinds that this process has already seen. Their
// age restarts at zero.
func (r *Recorder) Restore(earlier []Incident) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range earlier {
		if !slices.ContainsFunc(r.all, func(known Incident) bool { return known.Kind == x.Kind }) {
			x.at = time.Now()
			r.all = append(r.all, x)
		}
	}
}

// Dismiss forgets the incidents of the given kinds.
func (r *Recorder) Dismiss(kinds ...Kind) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = slices.DeleteFunc(r.all, func(x Incident) bool { return slices.Contains(kinds, x.Kind) })
}

func (r *Recorder) add(kind Kind, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.all, func(known Incident) bool { return known.Kind == kind })
	if i < 0 {
		i = len(r.all)
		r.all = append(r.all, Incident{})
	}
	r.all[i] = Incident{Kind: kind, Count: r.all[i].Count + 1, Text: text, at: time.Now()}
}

type handler struct {
	recorder *Recorder
	attrs    []slog.Attr
}

func (handler) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.recorder, slices.Concat(h.attrs, attrs)}
}

func (h handler) WithGroup(string) slog.Handler { return h }

func (h handler) Handle(_ context.Context, record slog.Record) error {
	attrs := slices.AppendSeq(slices.Clone(h.attrs), record.Attrs)
	i := slices.IndexFunc(attrs, func(a slog.Attr) bool { return a.Key == key })
	if i < 0 {
		return nil
	}
	text := record.Message
	for _, a := range attrs {
		if !slices.Contains(omitted, a.Key) {
			text += "; " + a.String()
		}
	}
	h.recorder.add(Kind(attrs[i].Value.String()), fmt.Sprintf("%.*s", maxTextBytes, text))
	return nil
}
