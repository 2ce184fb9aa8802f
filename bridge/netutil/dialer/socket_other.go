//go:build !linux

package dialer

import (
	"errors"
	"time"
)

func useBBR(uintptr) error { return errors.ErrUnsupported }

// HasBBR returns false, because only Linux has BBR.
func HasBBR() bool { return false }

func limitRetransmits(uintptr, time.Duration) {}
