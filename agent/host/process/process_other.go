//go:build !linux

package process

import (
	"math"
)

func cpuSeconds() float64 { return 0 }
func totalMemory() uint64 { return math.MaxUint64 }
