// Package leaktest fails a package's tests if they leak a goroutine. It is goleak with a limit that suits a busy
// host.
package leaktest

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"cistern/gossip/base/await"
)

// Main runs the tests and exits, with a failure if a goroutine is still running afterward. Call it from
// TestMain, with a comment for each goroutine that it is told to ignore.
//
// It differs from goleak.VerifyTestMain in how long it waits. That function gives up after half a second, in
// which a goroutine that is about to return may not even be scheduled. Main waits for [await.Limit].
func Main(m *testing.M, ignored ...goleak.Option) {
	code := m.Run()
	isFuzzing := flag.Lookup("test.fuzz").Value.String() != "" // the fuzzer leaves goroutines of its own
	if code != 0 || isFuzzing {
		os.Exit(code)
	}
	var leaks error
	if !await.Until(func() bool { leaks = goleak.Find(ignored...); return leaks == nil }) {
		fmt.Fprintf(os.Stderr, "%s after the last test: %v\n", await.Limit, leaks)
		os.Exit(1)
	}
	os.Exit(0)
}
