//go:build e2e

package agent

import (
	"testing"

	"cistern/firmware/board"
)

// TestBoardStopHandsOver checks that after a power failure or a button press, the gateway hands over its
// leaderships before it stops. Otherwise the other gateway could not take over, since one of two is not a
// majority.
func TestBoardStopHandsOver(t *testing.T) {
	g := startSite(t)
	defer g.g0.removeG1(t)
	g.stopFor(board.ButtonHeld)
	g.start(2)
	g.stopFor(board.PowerFailed)
	g.start(2)
}
