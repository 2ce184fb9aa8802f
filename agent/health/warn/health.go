package warn

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"cistern/agent/api"
)

// cardGrace is the time for a card's internal garbage collection.
const cardGrace = 3 * time.Second

// linkGrace is the time for a second probe of a link. A single one may fail by chance.
const linkGrace = 5 * time.Second

// grace returns how long a state has to last until it is reported as a warning.
func grace(c api.Code) time.Duration {
	switch c {
	case api.DiskSlow:
		return cardGrace
	case api.LinkBroken, api.LargePacketsLost, api.LinkSlow:
		return linkGrace
	case api.SiteForming, api.GatewayUnregistered, api.GatewayBehind, api.GatewayFenced, api.SiteNoQuorum, api.UnderReplicated, api.PartitionLeaderless:
		return api.ElectionGrace
	}
	return 0
}

// steadyAfter is how long a connection that was lost repeatedly has to last until its warning ends.
// For example, two gateways with the same client id disconnect each other every few seconds.
// Without steadyAfter their status would have no warning half of the time.
const steadyAfter = time.Minute

func isConnection(c api.Code) bool { return c == api.UplinkDown || c == api.SourceDown }

// entry is a warning whose condition holds.
type entry struct {
	api.ActiveWarning
	lastSet  time.Time // last call of Set
	flapping bool      // it was set again within steadyAfter of its end
	isShown  bool      // it has lasted for its grace period
}

// Health holds the active warnings, and logs when one begins or ends. The zero value has none.
// Its methods allow concurrent calls.
type Health struct {
	Log *slog.Logger     // nil for no log
	Now func() time.Time // nil for time.Now

	mu     sync.Mutex
	active map[api.Code]entry
	ended  map[api.Code]time.Time // last end of each warning
}

// Set activates a warning, or updates its detail. A code with a grace period becomes active when
// that has passed. Only the beginning is logged, since details change all the time.
func (h *Health) Set(code api.Code, format string, args ...any) {
	w, detail := code.Warning(), fmt.Sprintf(format, args...)
	h.mu.Lock()
	now := h.now()
	if h.active == nil {
		h.active, h.ended = map[api.Code]entry{}, map[api.Code]time.Time{}
	}
	a, on := h.active[code]
	if !on {
		a = entry{ActiveWarning: api.ActiveWarning{Warning: w, Since: now}, flapping: isConnection(code) && now.Sub(h.ended[code]) < steadyAfter}
	}
	a.Detail, a.lastSet = detail, now
	if a.flapping {
		a.Detail = "lost repeatedly: " + detail
	}
	begins := !a.isShown && now.Sub(a.Since) >= grace(code)
	a.isShown = a.isShown || begins
	h.active[code] = a
	h.mu.Unlock()
	if begins && h.Log != nil {
		h.Log.Log(context.Background(), logLevel(w.Severity), w.Title, "code", string(code), "detail", detail)
	}
}

// Clear ends a warning. A flapping one ends only after steadyAfter.
func (h *Health) Clear(code api.Code) {
	h.mu.Lock()
	was, on := h.active[code]
	now := h.now()
	if on && was.flapping && now.Sub(was.lastSet) < steadyAfter {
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
func (h *Health) Update(code api.Code, holds bool, format string, args ...any) {
	if holds {
		h.Set(code, format, args...)
	} else {
		h.Clear(code)
	}
}

// SetSubject sets the subject of a warning, unless that is cleared.
func (h *Health) SetSubject(code api.Code, s api.Subject) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if a, on := h.active[code]; on {
		a.Subject = s
		h.active[code] = a
	}
}

// Active returns the active warnings, worst first. It is never nil, so that JSON has an empty list.
func (h *Health) Active() []api.ActiveWarning {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := make([]api.ActiveWarning, 0, len(h.active))
	for _, w := range api.Warnings {
		if a := h.active[w.Code]; a.isShown {
			list = append(list, a.ActiveWarning)
		}
	}
	return list
}

func (h *Health) now() time.Time {
	if h.Now == nil {
		return time.Now()
	}
	return h.Now()
}

func logLevel(s api.Severity) slog.Level {
	switch s {
	case api.Failing:
		return slog.LevelError
	case api.Warn:
		return slog.LevelWarn
	}
	return slog.LevelInfo
}
