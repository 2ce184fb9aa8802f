//go:build !linux

package rig

import "syscall"

// ChildAttributes returns attributes that put a child in its own process group, so that Ctrl-C in the
// terminal does not reach it.
func ChildAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
