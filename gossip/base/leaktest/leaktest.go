// Package leaktest fails a package's tests if they leak a goroutine. It checks only the goroutines of Cistern
// and of the MQTT client.
package leaktest

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// Main runs the tests and exits, with a failure if a goroutine is still running afterward. Call it from
// TestMain.
func Main(m *testing.M) {
	code := m.Run()
	if stacks := leaked(); code == 0 && stacks != "" {
		fmt.Fprintf(os.Stderr, "goroutines are still running:\n%s\n", stacks)
		code = 1
	}
	os.Exit(code)
}

// leaked waits for goroutines to exit and returns the stacks of those that do not.
func leaked() (stacks string) {
	await.Until(func() bool {
		stacks = running()
		return stacks == ""
	})
	return stacks
}

// running returns the stacks of the checked goroutines, except the one that runs the tests.
func running() string {
	var checked []string
	buf := make([]byte, 4<<20)
	for _, stack := range strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
		isChecked := strings.Contains(stack, "cistern/") || strings.Contains(stack, "paho.mqtt.golang.")
		if isChecked && !strings.Contains(stack, "TestMain") && !strings.Contains(stack, "leaktest.Main") {
			checked = append(checked, stack)
		}
	}
	return strings.Join(checked, "\n\n")
}
