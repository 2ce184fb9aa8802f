//go:build e2e && verify

package soak

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// measure returns the usage of each gateway.
func (s *site) measure() (all []usage) {
	for _, g := range s.Gateways {
		d := s.status(g)
		var u usage
		u[anonymousMemory] = float64(d.Process.AnonymousBytes) / mebibyte
		must(s.t, g.CollectGarbage(await.Context(s.t)))
		u[heap] = float64(s.status(g).Process.HeapBytes) / mebibyte
		u[goroutines] = float64(d.Process.Goroutines)
		u[sockets], u[files] = s.countDescriptors(g.Process().PID())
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

func (s *site) countDescriptors(pid int) (sockets, others float64) {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	must(s.t, err)
	for _, entry := range entries {
		target, err := os.Readlink(filepath.Join(dir, entry.Name()))
		switch {
		case err != nil: // it was closed meanwhile
		case strings.HasPrefix(target, "socket:"):
			sockets++
		default:
			others++
		}
	}
	return sockets, others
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
