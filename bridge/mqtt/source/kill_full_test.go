//go:build e2e && verify

package source

import "testing"

// 10,000 messages, 30 kills.
func TestKillFull(t *testing.T) { killTest(t, 10_000, 30) }
