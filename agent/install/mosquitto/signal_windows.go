package mosquitto

import "syscall"

// Find finds no process on Windows, so these are never sent.
const signalReload, signalSave = syscall.SIGHUP, syscall.SIGHUP
