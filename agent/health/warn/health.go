package warn

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"cistern/agent/api"
)

// diskGrace allows for an SD card's internal garbage collection.
const diskGrace = 3 * time.Second

// linkGrace allows for a second probe of a link, since a single one may fail by chance.
const linkGrace = 5 * time.Second

// grace returns how long a condition must hold before it is reported as a warning.
func grace(c api.Code) time.Duration {
	switch c {
	case api.DiskSlow:
		return diskGrace
	case api.LinkBroken, api.LargePacketsLost, api.LinkSlow:
		return linkGrace
	case api.SiteForming, api.GatewayUnregistered, api.GatewayBehind, api.GatewayFenced, api.SiteNoQuorum, api.UnderReplicated, api.PartitionLeaderless:
		return api.ElectionGrace
	}
	return 0
}

// steadyAfter is how long a flapping connection must stay up before its warning clears. For example, two
// gateways with the same client id disconnect each other every few seconds. Without steadyAfter, their status
// would show no warning half of the time.
const steadyAfter = time.Minute

func isConnection(c api.Code) bool { return c == api.UplinkDown || c == api.SourceDown }

// entry is a warning whose condition holds.
type entry struct {
	api.ActiveWarning
	lastSet  time.Time // time of the last call to Set
	flapping bool      // it was set again within steadyAfter of being cleared
	visible  bool      // its grace period has passed
}

// Health holds the active warnings, and logs when one is raised or cleared. The zero value has no warnings.
// It is safe for concurrent use.
type Health struct {
	Log *slog.Logger     // nil disables logging
	Now func() time.Time // nil for time.Now

	mu     sync.Mutex
	active map[api.Code]entry
	ended  map[api.Code]time.Time // when each warning was last cleared
}

// Set raises a warning or updates its detail. A code with a grace period becomes active once that period has
// passed. Only the activation is logged, because details change constantly.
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
	begins := !a.visible && now.Sub(a.Since) >= grace(code)
	a.visible = a.visible || begins
	h.active[code] = a
	h.mu.Unlock()
	if begins && h.Log != nil {
		h.Log.Log(context.Background(), logLevel(w.Severity), w.Title, "code", string(code), "detail", detail)
	}
}

// Clear clears a warning. A flapping warning is cleared only after steadyAfter.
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
	if was.visible && h.Log != nil {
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

// SetSubject sets the subject of a warning. It does nothing if the warning is not set.
func (h *Health) SetSubject(code api.Code, s api.Subject) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if a, on := h.active[code]; on {
		a.Subject = s
		h.active[code] = a
	}
}

// Active returns the active warnings, most severe first. The result is never nil, so that it encodes as an
// empty JSON list.
func (h *Health) Active() []api.ActiveWarning {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := make([]api.ActiveWarning, 0, len(h.active))
	for _, w := range api.Warnings {
		if a := h.active[w.Code]; a.visible {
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
