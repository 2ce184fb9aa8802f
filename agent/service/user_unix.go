//go:build unix

package service

import (
	"os"
	"os/exec"
	"syscall"
)

// command returns a command that runs as the service's user, if root runs this process.
func (s *Service) command(name string, args ...string) *exec.Cmd {
	c := exec.Command(name, args...)
	if os.Geteuid() == 0 {
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(s.uid), Gid: uint32(s.gid), Groups: s.groups}}
	}
	return c
}
