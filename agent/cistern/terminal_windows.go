package main

import (
	"os"

	"golang.org/x/sys/windows"
)

// terminal_unix.go documents these functions.

// isTerminal also turns on the escape sequences of a console for output.
func isTerminal(f *os.File) bool {
	var mode uint32
	h := windows.Handle(f.Fd())
	return windows.GetConsoleMode(h, &mode) == nil && (f == os.Stdin || windows.SetConsoleMode(h, mode|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING) == nil)
}

func echoOff(f *os.File) (restore func(), err error) { return clearFlags(f, windows.ENABLE_ECHO_INPUT) }

func readKeys(f *os.File) (restore func(), err error) {
	return clearFlags(f, windows.ENABLE_ECHO_INPUT|windows.ENABLE_LINE_INPUT)
}

func clearFlags(f *os.File, flags uint32) (restore func(), err error) {
	var was uint32
	h := windows.Handle(f.Fd())
	if err := windows.GetConsoleMode(h, &was); err != nil {
		return nil, err
	}
	return func() { _ = windows.SetConsoleMode(h, was) }, windows.SetConsoleMode(h, was&^flags)
}

func screenSize(*os.File) (height, width int) { return 0, 0 }
