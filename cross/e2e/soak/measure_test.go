//go:build e2e && verify

package soak

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"cistern/gossip/metadata"
)

// measure returns the usage of each gateway.
func (s *site) measure() (all []usage) {
	for _, g := range s.Gateways {
		d := s.status(g)
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", g.Process().PID()))
		must(s.t, err)
		var u usage
		u[anonymousMemory] = float64(d.Process.AnonymousBytes) / mebibyte
		u[heap] = float64(d.Process.HeapBytes) / mebibyte
		u[goroutines] = float64(d.Process.Goroutines)
		u[descriptors] = float64(len(files))
		u[disk] = float64(sizeOfDir(g.Data)) / mebibyte
		for _, stream := range d.Streams {
			for _, p := range stream.Partitions {
				if stream.Name == metadata.DefaultStream {
					u[storedReadings] += float64(p.EndOffset - p.StartOffset)
				}
			}
		}
		all = append(all, u)
	}
	return all
}

const mebibyte = 1 << 20

// sizeOfDir ignores errors, because the gateway deletes files meanwhile.
func sizeOfDir(dir string) (bytes int64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			if info, err := entry.Info(); err == nil {
				bytes += info.Size()
			}
		}
		return nil
	})
	return bytes
}
