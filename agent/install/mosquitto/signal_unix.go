//go:build unix

package mosquitto

import "syscall"

// Signals that Mosquitto handles; see mosquitto(8).
const (
	signalReload = syscall.SIGHUP
	signalSave   = syscall.SIGUSR1
)
