package vm

import (
	"bufio"
	"encoding/json"
	"io"
)

// greeting is the first command that a client must send to QMP, the emulator's monitor.
const greeting = `{"execute":"qmp_capabilities"}` + "\n"

// maxQMPLine is the maximum size of a message from the emulator, in bytes.
const maxQMPLine = 1 << 20

// event is a QMP message that reports a change in the machine's state.
type event struct {
	Event string `json:"event"`
	Data  struct {
		Reason string `json:"reason"`
	} `json:"data"`
}

// readEvents reads QMP messages until r is exhausted. It calls report for each one that explains why the
// machine stopped.
func readEvents(r io.Reader, report func(StopReason)) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxQMPLine)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			continue // not an event
		}
		if reason := e.stopReason(); reason != "" {
			report(reason)
		}
	}
	_, _ = io.Copy(io.Discard, r) // lines.Scan also stops at an overlong line, and the emulator must not block
}

// stopReason returns the reason the machine stopped, or "" if the event is about something else.
func (e event) stopReason() StopReason {
	switch e.Event {
	case "GUEST_PANICKED":
		return Panicked
	case "SHUTDOWN":
		switch e.Data.Reason {
		case "guest-reset":
			return Reset
		case "guest-shutdown":
			return PowerOff
		case "guest-panic":
			return Panicked
		}
	}
	return ""
}
