//go:build !linux

package agent

import (
	"math"
	"time"
)

func kernelSynced() bool               { return false }
func sinceBoot() (time.Duration, bool) { return 0, false }
func cpuSeconds() float64              { return 0 }
func unmapProgram()                    {}
func totalMemory() uint64              { return math.MaxUint64 }
