// Package leaktest fails the tests of a package if they leave a goroutine running. It checks goroutines of
// Cistern, and of the MQTT client.
package leaktest

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

// Main runs the tests, for use in TestMain. It exits with
// an error if a goroutine is still running after them.
func Main(m *testing.M) {
	code := m.Run()
	if stacks := leaked(); code == 0 && stacks != "" {
		fmt.Fprintf(os.Stderr, "goroutines are still running:\n%s\n", stacks)
		code = 1
	}
	os.Exit(code)
}

// leaked waits for goroutines to end, and returns the stacks of those that do not.
func leaked() (stacks string) {
	await.Until(func() bool {
		stacks = running()
		return stacks == ""
	})
	return stacks
}

// running returns the stacks of the checked goroutines, without the one that runs the tests.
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
