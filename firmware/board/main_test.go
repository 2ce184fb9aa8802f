package board

import (
	"fmt"
	"os"
	"runtime"
	"testing"

	"cistern/gossip/base/await"
)

// TestMain fails if the tests leak a goroutine.
func TestMain(m *testing.M) {
	code := m.Run()
	if code == 0 && !await.Until(func() bool { return runtime.NumGoroutine() == 1 }) {
		buf := make([]byte, 1<<16)
		fmt.Printf("leaked goroutines:\n%s\n", buf[:runtime.Stack(buf, true)])
		code = 1
	}
	os.Exit(code)
}
