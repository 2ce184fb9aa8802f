package rig

import "syscall"

// ChildAttributes returns attributes that put a child in its own process group, so that Ctrl-C in the
// terminal does not reach it. They also make the kernel kill the child when this process dies.
func ChildAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
