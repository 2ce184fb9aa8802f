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

// suiteTests are the tests of franz-go that produce, consume and use groups. Others need what gateways don't have:
// transactions, share groups, the consumer groups of Kafka 4 (KIP-848), internal topics, records of 5 MiB.
const (
	suiteTests   = "^Test(Ping|Issue[0-9]+|ConsumeTopicRetrieval.*|ConsumeMax.*|DirectPartitionPurge|AddRemovePartitions|Pause.*|Pooling|GroupSimple|HookPollStart|GroupETL|Client_Produce.*)$"
	suiteSkipped = "Test.*/.*848"
)

// The tests that come with franz-go pass with a site of three gateways.
func TestFranzGoSuite(t *testing.T) {
	s := startSite(t, nil)
	module, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/twmb/franz-go").Output()
	rigtest.Must(t, err)
	cmd := exec.Command("go", "test", "-C", strings.TrimSpace(string(module)), "-mod=readonly", "-count=1", "-timeout=20m", "-v", "-run", suiteTests, "-skip", suiteSkipped, "./pkg/kgo")
	cmd.Env = append(os.Environ(), "KGO_SEEDS="+s.bootstrap, "KGO_TEST_RF=3", "KGO_TEST_RECORDS=20000", "KGO_LOG_LEVEL=none")
	cmd.SysProcAttr = rig.ChildAttributes()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("the tests of franz-go: %v\n%s", err, out)
	}
	t.Logf("%d tests of franz-go passed", strings.Count(string(out), "\n--- PASS"))
}
