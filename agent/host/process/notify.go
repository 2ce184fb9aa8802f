package process

import (
	"fmt"
	"net"
	"os"
	"strings"
	"time"
)

// notifyTimeout is the timeout for sending one message.
const notifyTimeout = 5 * time.Second

// Notify sends a state to the service manager, as in sd_notify(3). Without NOTIFY_SOCKET it does nothing.
func Notify(state string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	c, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"}) // package net knows that @ is the abstract namespace
	if err != nil {
		return fmt.Errorf("NOTIFY_SOCKET: %w", err)
	}
	defer c.Close()
	if err := c.SetWriteDeadline(time.Now().Add(notifyTimeout)); err != nil {
		return fmt.Errorf("NOTIFY_SOCKET: %w", err)
	}
	if _, err := c.Write([]byte(state)); err != nil {
		return fmt.Errorf("NOTIFY_SOCKET: %w", err)
	}
	return nil
}

// StatusLineBreak represents a line break in a unit's status text, which must be a single line.
const StatusLineBreak = " ¶ "

// ReportFailure sets the service's status text to the reason for a failed start, so that `cistern status` can
// show it. It reports whether this process is a service.
func ReportFailure(reason string) bool {
	if !IsService() {
		return false
	}
	_ = Notify("STATUS=" + strings.ToValidUTF8(fmt.Sprintf("%.1500s", strings.ReplaceAll(reason, "\n", StatusLineBreak)), "?")) // the reason is also in the log
	return true
}

// IsService reports whether systemd runs this process as a service. Terminals and CI jobs may inherit
// INVOCATION_ID, but not NOTIFY_SOCKET.
func IsService() bool { return os.Getenv("INVOCATION_ID") != "" && os.Getenv("NOTIFY_SOCKET") != "" }
