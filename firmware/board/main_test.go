package board

import (
	"fmt"
	"os"
	"runtime"
	"testing"

	"cistern/gossip/base/await"
)

// TestMain fails if a goroutine still runs after the tests.
func TestMain(m *testing.M) {
	code := m.Run()
	if code == 0 && !await.Until(func() bool { return runtime.NumGoroutine() == 1 }) {
		buf := make([]byte, 1<<16)
		fmt.Printf("goroutines still run:\n%s\n", buf[:runtime.Stack(buf, true)])
		code = 1
	}
	os.Exit(code)
}
