package api

import (
	"fmt"

	"cistern/gossip/base/human"
)

// Rejected describes the rejected messages that the site keeps for an operator.
type Rejected struct {
	Messages     int64 `json:"messages"`
	Unreplicated int64 `json:"unreplicated,omitempty"` // those of them that only this gateway has so far
	Bytes        int64 `json:"bytes"`                  // on disk
	MaxBytes     int64 `json:"max_bytes"`

	// The newest one.
	Client string `json:"client_id"` // or the name of its bridge
	Topic  string `json:"topic"`
	Reason string `json:"reason"`

	Retrying bool   `json:"retrying,omitempty"` // the site is sending or deleting them
	Problem  string `json:"problem,omitempty"`  // why that has to wait
}

// String describes their number, the newest one, and a retry in progress.
func (r *Rejected) String() string {
	text := human.Plural(r.Messages, "rejected message")
	if r.Reason != "" {
		text += fmt.Sprintf("; the latest, from %q on topic %q: %s", r.Client, r.Topic, r.Reason)
	}
	switch {
	case r.Problem != "":
		text += "; the retry is waiting: " + r.Problem
	case r.Retrying:
		text += "; a retry is in progress"
	}
	return text
}

// RejectedRetry is the result of a retry of rejected messages.
type RejectedRetry struct {
	Running bool   `json:"running"`           // it goes on, so the numbers are not final
	Sent    int64  `json:"sent"`              // stored in their streams
	Left    int64  `json:"left"`              // still rejected, or not selected
	Reason  string `json:"reason,omitempty"`  // the topic, sender and reason of one of those
	Problem string `json:"problem,omitempty"` // why it has to wait, if this gateway knows
}
