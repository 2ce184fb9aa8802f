// The overlay adds this file to package sync.

package sync

import "runtime"

// SimMutex is a separate mutex in each process.
type SimMutex map[*runtime.SimProcess]*Mutex

func (m SimMutex) Lock() {
	p := runtime.SimCurrent()
	if m[p] == nil {
		m[p] = new(Mutex)
	}
	m[p].Lock()
}

func (m SimMutex) Unlock() { m[runtime.SimCurrent()].Unlock() }
