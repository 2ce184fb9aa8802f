// Package hangup keeps SIGHUP from ending a gateway while it starts. The signal is sent when the terminal is closed, or
// when the service manager reloads the service.
//
// Go initialises packages in the order of their names, after their imports. This package has few imports, so it is ready
// before most others. On a slow board the others take up to a second.
package hangup

import (
	"os"
	"os/signal"
	"syscall"
)

var signals = make(chan os.Signal, 1)

func init() {
	if len(os.Args) > 1 && os.Args[1] == "run" {
		Catch()
	}
}

// Catch returns a channel that receives SIGHUP from now on, so that the signal does not end this process. It also ignores
// SIGPIPE, since the log can't be written after the terminal was closed.
func Catch() <-chan os.Signal {
	signal.Notify(signals, syscall.SIGHUP)
	signal.Ignore(syscall.SIGPIPE)
	return signals
}
