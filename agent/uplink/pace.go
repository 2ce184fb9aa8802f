package uplink

import (
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/segstore"
)

// paceKey is the key of the limiter's counts in the store's State. They are not in the site's metadata,
// because each gateway has its own modem.
const paceKey = "uplink/pace"

// paceStore stores the limiter's counts, so that they survive a restart.
type paceStore struct {
	state *segstore.State
	log   *slog.Logger
}

// load returns the stored counts. If they can't be decoded, the limiter counts from 0.
func (p paceStore) load() pace.State {
	stored := p.state.Get(paceKey)
	if stored == nil {
		return pace.State{}
	}
	m, err := decodePace(string(stored))
	if err != nil {
		p.log.Warn("today's byte count of the uplink can't be read: counting from 0", "error", err)
	}
	return m
}

func (p paceStore) save(m pace.State, durable bool) {
	if !durable {
		p.state.Put(paceKey, []byte(encodePace(m)))
		return
	}
	if err := p.state.PutSync(paceKey, []byte(encodePace(m))); err != nil {
		p.log.Warn("today's byte count of the uplink can't be saved", "error", err)
	}
}

// encodePace formats Day ("-" if it is empty), Used, UpAt as a Unix time (0 if it is zero), and ClockUnset in
// seconds.
func encodePace(m pace.State) string {
	day := m.Day
	up := int64(0)
	if day == "" {
		day = "-"
	}
	if !m.UpAt.IsZero() {
		up = m.UpAt.Unix()
	}
	return fmt.Sprintf("%s %d %d %d", day, m.Used, up, int64(m.ClockUnset/time.Second))
}

func decodePace(s string) (pace.State, error) {
	fields := strings.Fields(s)
	if len(fields) != 3 && len(fields) != 4 {
		return pace.State{}, fmt.Errorf("%q does not have 3 or 4 fields", s)
	}
	m := pace.State{Day: fields[0]}
	if m.Day == "-" {
		m.Day = ""
	}
	var err error
	if m.Used, err = strconv.ParseInt(fields[1], 10, 64); err != nil || m.Used < 0 {
		return pace.State{}, fmt.Errorf("invalid number of bytes: %q", fields[1])
	}
	up, err := strconv.ParseInt(fields[2], 10, 64)
	if err != nil {
		return pace.State{}, fmt.Errorf("invalid time: %q", fields[2])
	}
	if up > 0 {
		m.UpAt = time.Unix(up, 0)
	}
	if len(fields) == 4 {
		seconds, err := strconv.ParseInt(fields[3], 10, 32)
		if err != nil || seconds < 0 {
			return pace.State{}, fmt.Errorf("invalid number of seconds: %q", fields[3])
		}
		m.ClockUnset = time.Duration(seconds) * time.Second
	}
	return m, nil
}
