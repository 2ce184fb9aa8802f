//go:build !linux

package progress

import "syscall"

func stateOf(int) State { return State{} }

// Hold returns nil, because only Linux reports the state of a socket.
func Hold(syscall.RawConn) (release func() State) { return nil }
