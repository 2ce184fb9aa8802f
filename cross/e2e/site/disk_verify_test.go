//go:build e2e && verify

package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// uncompressed is a stream that fills a disk quickly, and frees it as soon as its records are drained.
const uncompressed = "[[stream]]\nname = \"mqtt\"\ncodec = \"none\"\nretention = \"1s\"\n"

// startOnSmallDisk starts a standalone gateway on a 96 MiB disk and cuts its uplink.
func startOnSmallDisk(t *testing.T, maxBytes, toml string) (*Site, *rig.Disk) {
	t.Helper()
	d, err := rig.NewDisk(96 << 20)
	if err != nil {
		t.Skip("no loop-mounted disk here: ", err)
	}
	t.Cleanup(d.Close)
	toml = fmt.Sprintf("[storage]\nmax_bytes = %q\n%s", maxBytes, toml)
	s := startSiteWith(t, 1, &Site{standalone: true, data: filepath.Join(d.Dir, "data"), toml: toml, internalTOML: "segment_bytes = '2MiB'"})
	s.Uplink.Cut()
	return s, d
}

// startFillingFleet starts devices that send 4 MB a second. Their messages are large, so that filling a disk
// takes little CPU time.
func startFillingFleet(t *testing.T, s *Site, homes ...*Gateway) *Fleet {
	s.noiseBytes = 8000
	return s.StartFleet(t.Context(), 256, 500*time.Millisecond, devicesStay, homes...)
}

// awaitNoAcks waits until nothing has been acknowledged for 3 s.
func awaitNoAcks(t *testing.T, s *Site) {
	t.Helper()
	last, since := s.Ledger.Tally().Acked, time.Now()
	await.True(t, func() bool {
		if n := s.Ledger.Tally().Acked; n != last {
			last, since = n, time.Now()
		}
		return time.Since(since) > 3*time.Second
	}, "the gateway to stop acknowledging messages")
}

// awaitRejection is awaitNoAcks, and checks that the gateway reports a problem.
func awaitRejection(t *testing.T, s *Site) {
	t.Helper()
	awaitNoAcks(t, s)
	d, err := s.Gateways[0].Status(t.Context())
	must(t, err)
	if api.Healthy(d.Health) {
		t.Errorf("no message is acknowledged, but the gateway reports that it is healthy: %+v", d.Health)
	}
}

// When the store reaches storage.max_bytes, the gateway stops acknowledging messages and raises a warning. It
// resumes once records are drained.
func TestFullStoreLosesNothing(t *testing.T) {
	t.Parallel()
	s, _ := startOnSmallDisk(t, "32MiB", uncompressed)
	f := startFillingFleet(t, s, s.Gateways...)
	awaitRejection(t, s)
	s.Uplink.Restore(s.Upstream.Address())
	awaitAcked(t, s, 1000)
	checkUpstream(t, s, f)
}

// Another process fills the file system. The gateway stops acknowledging messages, and resumes when there is
// space again.
func TestFullFileSystemLosesNothing(t *testing.T) {
	t.Parallel()
	s, d := startOnSmallDisk(t, "64MiB", uncompressed)
	f := startFillingFleet(t, s, s.Gateways...)
	awaitAcked(t, s, 1000)
	foreign := filepath.Join(d.Dir, "foreign")
	fillFileSystem(t, foreign)
	awaitRejection(t, s)

	// The gateway must start even if it can't write anything.
	s.Gateways[0].Kill()
	startAll(t, s, s.Gateways...)
	must(t, os.Remove(foreign))
	s.Uplink.Restore(s.Upstream.Address())
	awaitAcked(t, s, 1000)
	checkUpstream(t, s, f)
}

// The disk of one of three gateways fails or fills up while its process keeps running. The others take over
// its partitions, even though it cannot write its own resignation.
func TestLeaderWithBadDiskIsReplaced(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*testing.T, *rig.Disk){
		"I/O errors":       func(t *testing.T, d *rig.Disk) { must(t, d.Abort()) },
		"full file system": func(t *testing.T, d *rig.Disk) { fillFileSystem(t, filepath.Join(d.Dir, "foreign")) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, err := rig.NewDisk(96 << 20)
			if err != nil {
				t.Skip("no loop-mounted disk here: ", err)
			}
			t.Cleanup(d.Close)
			s := startSiteWith(t, 3, &Site{toml: Stream(0, 0), data: filepath.Join(d.Dir, "data"), rebalanceAfter: "10m",
				internalTOML: "segment_bytes = '2MiB'"})
			bad, others := s.Gateways[0], s.Gateways[1:]
			must(t, others[0].AwaitStatus(await.Context(t), func(d *api.Document) bool {
				return slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return p.Leader == bad.Gateway.Name })
			}))
			s.Uplink.Cut()
			f := startFillingFleet(t, s, others...)
			awaitAcked(t, s, 1000)
			fail(t, d)
			began := time.Now()
			must(t, others[0].AwaitStatus(await.Context(t), func(d *api.Document) bool {
				return !slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return slices.Contains(p.ISR, bad.Gateway.Name) })
			}))
			awaitAcked(t, s, 1000)
			took := time.Since(began)
			t.Logf("writable after %s", rounded(took))
			checkAvailableInTime(t, took)
			s.Uplink.Restore(s.Upstream.Address())
			must(t, f.Stop())
			awaitStatusText(t, others[0], "a summary of the site, not of the bad disk", func(text string) bool {
				return strings.Contains(text, "Nothing is lost.") && strings.Contains(text, " 0 in backlog")
			})
			bad.Kill()
			awaitAvailable(t, s, startFillingFleet(t, s, others...), others)
		})
	}
}

// fillFileSystem writes a file until the file system is full.
func fillFileSystem(t *testing.T, name string) {
	t.Helper()
	f, err := os.Create(name)
	must(t, err)
	defer f.Close()
	for size := 1 << 20; size >= 512; size /= 2 {
		block := make([]byte, size)
		for err == nil {
			_, err = f.Write(block)
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		err = nil
	}
	must(t, f.Sync())
}

// The file system becomes read-only, as ext4 does after an I/O error. The gateway stops acknowledging
// messages. After a repair and a restart it still has all acknowledged ones.
//
// The test is not parallel: other tests' gateways would inherit the mount, and keep the disk busy during the repair.
func TestReadOnlyFileSystemLosesNothing(t *testing.T) {
	s, d := startOnSmallDisk(t, "64MiB", "")
	f := startFillingFleet(t, s, s.Gateways...)
	awaitAcked(t, s, 1000)
	g := s.Gateways[0]
	// No flush may be in progress: see Abort. A process counts as stopped once all of its threads have.
	must(t, g.Pause())
	must(t, unix.Waitid(unix.P_PID, g.Process().PID(), new(unix.Siginfo), unix.WSTOPPED, nil))
	must(t, d.Abort())
	must(t, g.Resume())
	awaitRejection(t, s)
	g.Kill()
	must(t, d.Reattach())
	startAll(t, s, s.Gateways...)
	awaitAcked(t, s, 1000)
	checkUpstream(t, s, f)
}
