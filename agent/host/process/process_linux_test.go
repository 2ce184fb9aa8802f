package process

import (
	"testing"

	"golang.org/x/sys/unix"
)

// Touched anonymous pages count as anonymous memory. The binary's pages count only in the RSS.
func TestStatusSeparatesAnonymousMemory(t *testing.T) {
	const size = 64 << 20
	before := Status()
	pages, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_POPULATE)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(pages)
	after := Status()
	if grown := after.AnonymousBytes - before.AnonymousBytes; grown < size/2 {
		t.Errorf("anonymous memory grew by %d bytes, want about %d", grown, size)
	}
	if after.RSSBytes <= after.AnonymousBytes {
		t.Errorf("RSS is %d bytes, want more than the %d of anonymous memory", after.RSSBytes, after.AnonymousBytes)
	}
}
