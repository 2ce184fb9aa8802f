package rig

import "syscall"

// ChildAttributes puts a child into its own process group, so that Ctrl-C in the terminal
// does not reach it. The kernel kills the child when this process dies.
func ChildAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
