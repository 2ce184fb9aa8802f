// Package warn derives a gateway's warnings from its present state. No component raises or clears a warning: each
// describes itself in the [Facts], and [Health.Update] evaluates all conditions anew. A warning therefore ends with
// its cause.
//
// To report a new condition, choose the code in agent/api/warnings.go whose remedy fits, and call raise with a
// whole sentence. Then add an example to TestMessages in package fleet, run `make docs`, and read the result.
package warn

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/roster"
	"cistern/gossip/metadata"
)

// Facts is the state of a gateway: its status, and what only its warnings show. The texts are "" if all is well.
type Facts struct {
	*api.Document
	Roster *roster.Roster // may be nil

	InMemory         string   // the type of the file system, if the data directory is in memory
	InContainer      bool     // the data directory is not on a volume
	DiskFull         bool     // records are rejected for lack of space
	RetainedInMemory bool     // some retained messages have no copy on disk
	SmallPackets     bool     // the uplink drops large packets
	AwaitsSite       bool     // no clients are admitted until the site config and the users have arrived
	Refusal          string   // why the gateway can't run the site config, and admits no clients
	OpenListeners    []string // addresses that anyone on the network can use
	ConfigFaults     []string // in the local config and the environment
	IneffectiveRules []string // sections of an ACL that match no user
	NeedsRestart     []string // options that a reload could not apply

	WebUIError, ReportError, SessionError, RetainedError string
}

// Health holds a gateway's warnings, and logs when they begin and end. The zero value is ready to use. It is safe
// for concurrent use.
type Health struct {
	Log *slog.Logger     // nil disables logging
	Now func() time.Time // nil for time.Now

	mu     sync.Mutex
	active []*finding             // sorted by the rank of their codes
	since  map[api.Code]time.Time // of the codes whose condition holds, even during their grace period
	ended  map[api.Code]time.Time

	// These track conditions that depend on how long something has lasted.
	stalls    map[string]stall               // drain flows without progress, by partition and position
	stuck     map[metadata.PartitionID]int64 // see hasOutage; the values are the offsets up to which they are drained
	damage    int64                          // the last sum of the counters in checkDamage
	damagedAt time.Time                      // when it last rose
}

// check is one evaluation of all conditions.
type check struct {
	*Facts
	h        *Health
	now      time.Time
	findings []*finding
}

// finding is a condition that holds. A code may have several.
type finding struct {
	api.ActiveWarning
	condition string // usually the format of its sentences
	count     int    // how often it was raised
	seen      time.Time
	grace     time.Duration
}

// maxRepeats is the number of partitions, devices or gateways that a finding describes.
const maxRepeats = 3

// raise reports that a condition holds. format must consist of whole sentences. Calls with the same format add to
// the same finding.
func (c *check) raise(code api.Code, format string, args ...any) *finding {
	return c.add(code, format, fmt.Sprintf(format, args...))
}

// add adds sentences to the finding for a condition.
func (c *check) add(code api.Code, condition, sentences string) *finding {
	f := find(c.findings, code, condition)
	if f == nil {
		f = &finding{ActiveWarning: api.ActiveWarning{Warning: code.Warning()}, condition: condition, seen: c.now}
		c.findings = append(c.findings, f)
	}
	f.count++
	if f.count <= maxRepeats {
		f.Detail = strings.TrimSpace(f.Detail + " " + sentences)
	} else if f.count == maxRepeats+1 {
		f.Detail += fmt.Sprintf(" There are more in `cistern status --json --node %s`.", c.Gateway.Name)
	}
	return f
}

// when calls raise if the condition holds. Otherwise it returns a finding that is never shown.
//
//go:noinline // keeps the binary small
func (c *check) when(holds bool, code api.Code, format string, args ...any) *finding {
	if !holds {
		return new(finding)
	}
	return c.raise(code, format, args...)
}

// after hides the finding until its code has been raised for this long.
func (f *finding) after(grace time.Duration) { f.grace = grace }

// about names the gateway that the finding concerns.
func (f *finding) about(gateway string) *finding {
	f.About = append(f.About, gateway)
	return f
}

func find(all []*finding, code api.Code, condition string) *finding {
	if i := slices.IndexFunc(all, func(f *finding) bool { return f.Code == code && f.condition == condition }); i >= 0 {
		return all[i]
	}
	return nil
}

func has(all []*finding, code api.Code) bool {
	return slices.ContainsFunc(all, func(f *finding) bool { return f.Code == code })
}

// Update replaces the warnings with those that follow from the facts, and returns them like [Health.Active].
func (h *Health) Update(facts *Facts) []api.ActiveWarning {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := &check{Facts: facts, h: h, now: time.Now()}
	if h.Now != nil {
		c.now = h.Now()
	}
	c.checkAll()
	c.keepFlapping()

	var active []*finding
	since := map[api.Code]time.Time{}
	for _, f := range c.findings {
		f.Since = cmp.Or(h.since[f.Code], c.now)
		since[f.Code] = f.Since
		if c.now.Sub(f.Since) >= f.grace {
			active = append(active, f)
		}
	}
	slices.SortStableFunc(active, func(a, b *finding) int { return a.Code.Rank() - b.Code.Rank() })
	h.recordChanges(active, c.now)
	h.active = active
	h.since = since
	return h.list()
}

// A connection is flapping if it fails again within flapWindow. Its warning then outlasts each failure by flapHold.
// Otherwise two gateways that take turns with one client ID would show no warning half of the time.
const (
	flapWindow = time.Minute
	flapHold   = 10 * time.Second
)

func (c *check) keepFlapping() {
	for _, f := range c.h.active {
		isConnection := f.Code == api.UplinkDown || f.Code == api.BridgeDown
		isFlapping := f.Since.Sub(c.h.ended[f.Code]) < flapWindow && c.now.Sub(f.seen) < flapHold
		if isConnection && isFlapping && !has(c.findings, f.Code) {
			c.findings = append(c.findings, f)
		}
	}
}

var logLevels = map[api.Severity]slog.Level{api.Failing: slog.LevelError, api.Warn: slog.LevelWarn, api.Info: slog.LevelInfo}

// recordChanges logs the findings that begin and the codes that end. Details change constantly, which is not logged.
func (h *Health) recordChanges(active []*finding, now time.Time) {
	log := cmp.Or(h.Log, slog.New(slog.DiscardHandler))
	for _, f := range active {
		if find(h.active, f.Code, f.condition) == nil {
			log.Log(context.Background(), logLevels[f.Severity], f.Title, "code", string(f.Code), "detail", f.Detail)
		}
	}
	if h.ended == nil {
		h.ended = map[api.Code]time.Time{}
	}
	for i, f := range h.active {
		if !has(active, f.Code) && !has(h.active[:i], f.Code) {
			h.ended[f.Code] = now
			log.Info("warning ended: "+f.Title, "code", string(f.Code), "after", now.Sub(f.Since).Round(time.Millisecond).String())
		}
	}
}

// Active returns the warnings of the last Update, the most urgent first. The result is never nil, so that it encodes
// as an empty JSON list.
func (h *Health) Active() []api.ActiveWarning {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.list()
}

func (h *Health) list() []api.ActiveWarning {
	list := make([]api.ActiveWarning, 0, len(h.active))
	for _, f := range h.active {
		list = append(list, f.ActiveWarning)
	}
	return list
}

// HasOwn reports whether the last Update found this warning, other than by hearing of it from another gateway.
func (h *Health) HasOwn(code api.Code) bool {
	return slices.ContainsFunc(h.Active(), func(w api.ActiveWarning) bool { return w.Code == code && len(w.About) == 0 })
}
