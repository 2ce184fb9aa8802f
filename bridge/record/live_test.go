package record

import (
	"testing"
	"time"
)

// Sessions store sums, so a release that changed them would deliver messages twice.
func TestSumIsStable(t *testing.T) {
	m := Message{Topic: "123456789", Payload: []byte("123456789"), Time: time.UnixMilli(1)}
	const check = 0xe3069283 // CRC-32C's check value
	if got, want := m.Sum(), uint64((check<<32|check)+0x9e3779b97f4a7c15-1<<64); got != want {
		t.Errorf("got %#x, want %#x", got, want)
	}
}
