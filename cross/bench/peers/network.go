package main

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

// inNetworkNamespace calls do in a new network namespace that has only a loopback interface. The namespace belongs
// to a single thread, so do must start processes and open connections from the calling goroutine. Without
// root, do runs in the host's network namespace.
func inNetworkNamespace(h host, do func(host) error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		h.inNamespace = unix.Unshare(unix.CLONE_NEWNET) == nil
		if h.inNamespace {
			if err := setLoopbackUp(); err != nil {
				done <- fmt.Errorf("bringing up the loopback interface of a new network namespace: %w", err)
				return
			}
		}
		done <- do(h)
	}()
	return <-done
}

func setLoopbackUp() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_UP)
	return unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, request)
}
