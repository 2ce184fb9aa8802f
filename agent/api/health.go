package api

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// ActiveWarning is a warning that holds now.
type ActiveWarning struct {
	Warning
	Detail string    `json:"detail,omitempty"` // for example a partition, an address, a reason
	Since  time.Time `json:"since"`
	Subject

	lastSet    time.Time // last call of Set
	isFlapping bool      // it was set again within steadyAfter of its end
	isShown    bool      // it has lasted for Code.grace
}

// Subject names who has the fault of a warning. It is zero if that is the gateway that warns.
type Subject struct {
	About  []string `json:"about,omitempty"`  // gateways of the site, perhaps with the one that warns
	Device string   `json:"device,omitempty"` // client id, if it is a single device
	User   string   `json:"user,omitempty"`   // of Device
}

// electionGrace is the time for the election of a leader, and for a replica to catch up after
// a restart. Without it every restart of a gateway would cause warnings.
const electionGrace = 10 * time.Second

// cardGrace is the time for a card's internal garbage collection.
const cardGrace = 3 * time.Second

// linkGrace is the time for a second probe of a link. A single one may fail by chance.
const linkGrace = 5 * time.Second

// grace returns how long a state has to last until it is reported as a warning.
func (c Code) grace() time.Duration {
	switch c {
	case CardSlow:
		return cardGrace
	case LinkBroken, LargePacketsLost, LinkSlow:
		return linkGrace
	case SiteForming, GatewayUnregistered, GatewayBehind, GatewayFenced, SiteNoQuorum, UnderReplicated, PartitionLeaderless:
		return electionGrace
	}
	return 0
}

// steadyAfter is how long a connection that was lost repeatedly has to last until its warning ends.
// For example, two gateways with the same client id disconnect each other every few seconds.
// Without steadyAfter their status would have no warning half of the time.
const steadyAfter = time.Minute

func (c Code) isConnection() bool { return c == UplinkDown || c == SourceDown }

// Health holds the active warnings, and logs when one begins or ends. The zero value has none.
// Its methods allow concurrent calls.
type Health struct {
	Log *slog.Logger     // nil for no log
	Now func() time.Time // nil for time.Now

	mu     sync.Mutex
	active map[Code]ActiveWarning
	ended  map[Code]time.Time // last end of each warning
}

// Set activates a warning, or updates its detail. A code with a grace period becomes active when
// that has passed. Only the beginning is logged, since details change all the time.
func (h *Health) Set(code Code, format string, args ...any) {
	w, detail := code.Warning(), fmt.Sprintf(format, args...)
	h.mu.Lock()
	now := h.now()
	if h.active == nil {
		h.active, h.ended = map[Code]ActiveWarning{}, map[Code]time.Time{}
	}
	a, on := h.active[code]
	if !on {
		a = ActiveWarning{Warning: w, Since: now, isFlapping: code.isConnection() && now.Sub(h.ended[code]) < steadyAfter}
	}
	a.Detail, a.lastSet = detail, now
	if a.isFlapping {
		a.Detail = "lost repeatedly: " + detail
	}
	begins := !a.isShown && now.Sub(a.Since) >= code.grace()
	a.isShown = a.isShown || begins
	h.active[code] = a
	h.mu.Unlock()
	if begins && h.Log != nil {
		h.Log.Log(context.Background(), w.Severity.level(), w.Title, "code", string(code), "detail", detail)
	}
}

// Clear ends a warning. A flapping one ends only after steadyAfter.
func (h *Health) Clear(code Code) {
	h.mu.Lock()
	was, on := h.active[code]
	now := h.now()
	if on && was.isFlapping && now.Sub(was.lastSet) < steadyAfter {
		h.mu.Unlock()
		return
	}
	if on {
		delete(h.active, code)
		h.ended[code] = now
	}
	h.mu.Unlock()
	if was.isShown && h.Log != nil {
		h.Log.Info("warning ended: "+was.Title, "code", string(code), "after", now.Sub(was.Since).Round(time.Millisecond).String())
	}
}

// Update calls Set if holds is true, else Clear.
func (h *Health) Update(code Code, holds bool, format string, args ...any) {
	if holds {
		h.Set(code, format, args...)
	} else {
		h.Clear(code)
	}
}

// SetSubject sets the subject of a warning, unless that is cleared.
func (h *Health) SetSubject(code Code, s Subject) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if a, on := h.active[code]; on {
		a.Subject = s
		h.active[code] = a
	}
}

// Active returns the active warnings, worst first. It is never nil, so that JSON has an empty list.
func (h *Health) Active() []ActiveWarning {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := make([]ActiveWarning, 0, len(h.active))
	for _, w := range Warnings {
		if a := h.active[w.Code]; a.isShown {
			list = append(list, a)
		}
	}
	return list
}

// Healthy reports whether no warning has the severity Failing.
func Healthy(active []ActiveWarning) bool {
	return !slices.ContainsFunc(active, func(a ActiveWarning) bool { return a.Severity == Failing })
}

func (h *Health) now() time.Time {
	if h.Now == nil {
		return time.Now()
	}
	return h.Now()
}

func (s Severity) level() slog.Level {
	switch s {
	case Failing:
		return slog.LevelError
	case Warn:
		return slog.LevelWarn
	}
	return slog.LevelInfo
}
