//go:build !linux

package dialer

import "time"

func useBBR(uintptr) error { return nil }

// LacksBBR returns false, because only Linux has a module to load.
func LacksBBR() bool { return false }

func limitRetransmits(uintptr, time.Duration) {}
