//go:build e2e

package site

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// Two gateways acknowledge records while the third is down. Then the site loses power, and one of the two disks turns out
// to have ignored fsync. That gateway returns first, with the third. If it stayed in sync it would lead, and the only
// complete replica would have to truncate the records when it returns. (8 s)
func TestGatewayThatLostRecordsDoesNotLead(t *testing.T) {
	t.Parallel()
	s := startSiteWith(t, 3, &Site{toml: Stream(3, 2), internalTOML: "segment_bytes = '2MiB'"})
	damaged, intact, behind := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	s.Uplink.Cut()
	s.publishRounds(t, 3)
	segments, earlier := filepath.Join(damaged.Data, "segments"), t.TempDir()
	must(t, damaged.Pause())
	must(t, os.CopyFS(earlier, os.DirFS(segments)))
	must(t, damaged.Resume())
	must(t, s.AwaitInSync(await.Context(t)))

	behind.Kill()
	s.publishRounds(t, 3)
	intact.Kill()
	must(t, damaged.Terminate()) // its manifest now has the ends of the logs, which reveals the loss
	must(t, os.RemoveAll(segments))
	must(t, os.CopyFS(segments, os.DirFS(earlier)))

	startAll(t, s, damaged, behind)
	awaitState(t, damaged, "a decision about each partition", func(d *api.Document) bool {
		isUndecided := func(p api.Partition) bool {
			waits := p.Leader == "" && !slices.Contains(p.ISR, damaged.Gateway.Name)
			continues := slices.Contains(p.ISR, behind.Gateway.Name)
			return !waits && !continues
		}
		return len(Partitions(d)) == partitions && !slices.ContainsFunc(Partitions(d), isUndecided)
	})
	endFaults(t, s)
	s.publishRounds(t, 1)
	finishAndCheck(t, s)
}
