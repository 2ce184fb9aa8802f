//go:build unix

package mosquitto

import "syscall"

// Signals of mosquitto(8).
const (
	signalReload = syscall.SIGHUP
	signalSave   = syscall.SIGUSR1
)
