package cli

import (
	"cmp"
	"os"
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/gossip/base/leaktest"
)

// Environment variables of the test binary.
const (
	runMainEnv  = "CISTERN_TEST_MAIN"     // if set, it runs the CLI instead of the tests
	memoryEnv   = "CISTERN_TEST_MEMORY"   // unless set, no directory counts as being in memory: /tmp may be a tmpfs
	packagedEnv = "CISTERN_TEST_PACKAGED" // replaces packagedConfig; by default there is no installed package
)

// commandEnv is the environment in which the test binary is the cistern command.
var commandEnv = []string{
	runMainEnv + "=1",
	"CISTERN_OPERATOR_KEY=operator.key",
	"TERM=xterm",
	"GORACE=atexit_sleep_ms=0", // the race detector would otherwise delay each exit by a second
}

// TestMain does not call testscript.Main. That would make cistern a built-in command of the scripts, which can
// report neither its exit code nor the width of its output.
func TestMain(m *testing.M) {
	if os.Getenv(runMainEnv) == "" {
		leaktest.Main(m)
	}
	isolateFromHost()
	// A gateway recognizes another one by its process name. Only Linux has this file.
	_ = os.WriteFile("/proc/self/comm", []byte("cistern"), 0)
	os.Exit(Main())
}

// isolateFromHost keeps a command away from the default ports, and from a gateway that is installed on this host.
func isolateFromHost() {
	if os.Getenv(memoryEnv) == "" {
		datadir.InMemory = func(string) string { return "" }
	}
	packagedConfig = cmp.Or(os.Getenv(packagedEnv), "/no-package/cistern.toml")
	// The sample declares the defaults.
	config.Sample = strings.NewReplacer(
		`# address = "127.0.0.1:1883"`, `# address = "127.0.0.1:0"`,
		`# http = "127.0.0.1:7612"`, `# http = "127.0.0.1:0"`,
	).Replace(config.Sample)
}
