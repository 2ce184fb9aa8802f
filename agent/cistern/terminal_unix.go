//go:build unix

package main

import (
	"os"

	"golang.org/x/sys/unix"
)

func isTerminal(f *os.File) bool {
	_, err := unix.IoctlGetTermios(int(f.Fd()), getTermios)
	return err == nil
}

// echoOff hides typed characters until restore is called. Restore may be called more than once.
func echoOff(f *os.File) (restore func(), err error) { return clearFlags(f, unix.ECHO) }

// readKeys makes reads of a terminal return after each key, and hides the keys, until restore is called.
func readKeys(f *os.File) (restore func(), err error) { return clearFlags(f, unix.ECHO|unix.ICANON) }

// clearFlags clears local modes of a terminal until restore is called.
func clearFlags(f *os.File, flags localModes) (restore func(), err error) {
	fd := int(f.Fd())
	was, err := unix.IoctlGetTermios(fd, getTermios)
	if err != nil {
		return nil, err
	}
	changed := *was
	changed.Lflag &^= flags
	if err := unix.IoctlSetTermios(fd, setTermios, &changed); err != nil {
		return nil, err
	}
	return func() { _ = unix.IoctlSetTermios(fd, setTermios, was) }, nil
}

// screenSize returns the numbers of lines and columns of a terminal, or 0 if they are unknown.
func screenSize(f *os.File) (height, width int) {
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0, 0
	}
	return int(size.Row), int(size.Col)
}
