//go:build e2e && verify

package kafkatools

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

// suiteTests matches the franz-go tests that produce, consume and use groups. The others need features that
// gateways lack: transactions, share groups, Kafka 4 consumer groups (KIP-848), internal topics and 5 MiB
// records.
const (
	suiteTests   = "^Test(Ping|Issue[0-9]+|ConsumeTopicRetrieval.*|ConsumeMax.*|DirectPartitionPurge|AddRemovePartitions|Pause.*|Pooling|GroupSimple|HookPollStart|GroupETL|Client_Produce.*)$"
	suiteSkipped = "Test.*/.*848"
)

// franz-go's own tests pass against a three-node site.
func TestFranzGoSuite(t *testing.T) {
	s := startSite(t, nil)
	module, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/twmb/franz-go").Output()
	rigtest.Must(t, err)
	cmd := exec.Command("go", "test", "-C", strings.TrimSpace(string(module)), "-mod=readonly", "-count=1", "-timeout=20m", "-v", "-run", suiteTests, "-skip", suiteSkipped, "./pkg/kgo")
	cmd.Env = append(os.Environ(), "KGO_SEEDS="+s.bootstrap, "KGO_TEST_RF=3", "KGO_TEST_RECORDS=20000", "KGO_LOG_LEVEL=none")
	cmd.SysProcAttr = rig.ChildAttributes()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("franz-go tests failed: %v\n%s", err, out)
	}
	t.Logf("%d franz-go tests passed", strings.Count(string(out), "\n--- PASS"))
}
