//go:build verify

package deb

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/vm"
)

const (
	rounds     = 3
	ackedFirst = 200 // messages acknowledged before a cut
	// ackedUnflushed messages need at least twelve commits, because the devices have at most 320 in
	// flight. A cut keeps a quarter of all blocks, so with fewer commits all of them could survive by chance.
	ackedUnflushed = 4000
	maxWrites      = 60 // the cut follows within this many writes
)

// seed returns the seed for the cuts, which CISTERN_CARD_SEED can change.
func seed(t *testing.T) uint64 {
	s, err := strconv.ParseUint(cmp.Or(os.Getenv("CISTERN_CARD_SEED"), "1"), 10, 64)
	must(t, err)
	return s
}

// startGateway boots Debian and installs a package as a one-node site.
func startGateway(t *testing.T, deb string, c *upstream) *board {
	b := startDebian(t, map[string]string{"p.deb": deb})
	b.run(dpkgInstall + "p.deb; systemctl stop cistern; rm -r /var/lib/cistern; cistern site init --key-file " + etc + "/site.key; cat >" + etc + `/cistern.toml <<'END'
site = { key_file = "site.key", bootstrap_expect = 1 }
mqtt.listener = [{ address = ":1883", anonymous = true }]
uplink.kafka.brokers = ["` + vm.Host + ":" + c.port + `"]
END
sync; systemctl start cistern`)
	return b
}

// awaitDrained is a script that waits until all records are upstream.
const awaitDrained = awaitReady + "; cistern drain --until-empty"

// Devices publish with QoS 1 while the gateway's power is cut several times, each time during a write. In the
// first round the uplink is down. In the end, every acknowledged message must be upstream exactly once and in
// order.
func TestPowerCuts(t *testing.T) {
	t.Parallel()
	s := seed(t)
	random := rand.New(rand.NewPCG(s, 0))
	c, l := startUpstream(t), rig.NewLedger()
	b := startGateway(t, debFile(t, older, "arm64"), c)
	stop := publish(t, b, l)
	for round := range rounds {
		if round > 0 {
			c.connect() // from now on a cut can also interrupt the drain
		}
		must(t, l.AwaitAcked(within(t, maxBoot), ackedFirst))
		b.cutPowerDuringWrite(1+random.Int64N(maxWrites), random.Uint64())
		b.boot()
	}
	must(t, l.AwaitAcked(within(t, maxBoot), ackedFirst))
	stop()
	b.run(awaitDrained)
	if v := c.compare(t, l); !v.OK() {
		t.Errorf("%d lost, %d duplicated, %d out of order, %d invented, want none; %s", v.Lost, v.Duplicated, v.Reordered, v.Invented, v.Example)
	}
}

// A control for TestPowerCuts. The SD card ignores flushes, so messages must be lost. If none are,
// TestPowerCuts cannot detect losses either.
func TestCardThatIgnoresFlushesLosesMessages(t *testing.T) {
	t.Parallel()
	c := startUpstream(t)
	b := startGateway(t, debFile(t, older, "arm64"), c)
	b.run("sync")
	b.card.IgnoreFlushes(true)
	checkLoss(t, c, b, ackedUnflushed)
}

// Another control for TestPowerCuts. The agent does not call fdatasync, so messages must be lost.
func TestAgentWithoutSyncLosesMessages(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, err := filepath.Abs("../../../segstore/vfs/os_linux.go")
	must(t, err)
	text, err := os.ReadFile(file)
	must(t, err)
	const syncs = "unix.Fdatasync(f.fd)"
	if n := strings.Count(string(text), syncs); n != 1 {
		t.Fatalf("%s has %s %d times, want 1: change this test if the journal is now synced elsewhere", file, syncs, n)
	}
	putFiles(t, dir, map[string]string{
		"other.go": strings.Replace(string(text), syncs, "error(nil)", 1), "overlay.json": fmt.Sprintf(`{"Replace": {%q: %q}}`, file, dir+"/other.go"),
	})
	// With the flags of make deb, only the packages that depend on this file are compiled again.
	tool(t, "env", "GOARCH=arm64", "GOFLAGS=-buildvcs=false", "go", "build", "-trimpath", "-overlay="+dir+"/overlay.json", "-o", dir, "cistern/agent/cistern")
	c := startUpstream(t)
	checkLoss(t, c, startGateway(t, variant(t, debFile(t, older, "arm64"), "0.1", "cp "+dir+"/cistern usr/bin/"), c), ackedFirst)
}

// checkLoss publishes, cuts the power and reboots, this time with a card that honors flushes. The test fails
// if all acknowledged messages reach the upstream. Any other outcome indicates a loss: the system does not
// boot, or the gateway rejects its data, leads no partition, or drains only some of the messages.
func checkLoss(t *testing.T, c *upstream, b *board, acked int64) {
	t.Helper()
	l := rig.NewLedger()
	stop := publish(t, b, l)
	must(t, l.AwaitAcked(within(t, maxBoot), acked))
	t.Logf("power cut with %d messages acknowledged: %v", l.Tally().Acked, b.cutPower(1))
	stop()
	b.card.IgnoreFlushes(false)
	b.powerOn(b.ports, "")
	if err := b.tryShell(); err != nil {
		t.Logf("the system does not boot: all messages are lost\n%s", b.tail())
		return
	}
	c.connect()
	out := b.run(`until systemctl -q is-active cistern || [ $(systemctl show -P NRestarts cistern) -gt 0 ]; do sleep 1; done
until cistern status --wide | grep -E 'PARTITION_LEADERLESS|^backlog +none' || [ $(systemctl show -P NRestarts cistern) -gt 0 ]; do sleep 1; done
journalctl -u cistern -b -o cat | tail -n 40`)
	if strings.Contains(out, "goroutine ") {
		t.Errorf("the agent panicked: whatever is on the disk, it must exit with an error\n%s", out)
	}
	if v := c.compare(t, l); v.Lost == 0 {
		t.Error("no message was lost")
	}
}
