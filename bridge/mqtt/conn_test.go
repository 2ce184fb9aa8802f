package mqtt

import (
	"testing"
	"unsafe"
)

// The next size class is 1,152 bytes, and every idle client has a conn.
func TestConnFitsItsSizeClass(t *testing.T) {
	if size := unsafe.Sizeof(conn{}); size > 1024 {
		t.Errorf("a conn takes %d bytes, want at most 1,024", size)
	}
}
