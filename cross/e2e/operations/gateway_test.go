//go:build e2e

package operations

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"cistern/cross/internal/rig"
)

// gatewayTOML is the config for a small disk. Records are not compressed, so that the test can search for their
// bytes.
const gatewayTOML = `
[storage]
max_bytes = "64MiB"

[internal]
segment_bytes = "2MiB"
scrub_every = "0s"

[[stream]]
name = "` + stream + `"
codec = "none"
partitions = 2

`

// diskSize is enough for storage.max_bytes and the file system.
const diskSize = 128 << 20

// gateway is a gateway with a disk, and a device that publishes to it.
type gateway struct {
	*rig.Gateway
	w              *walk
	id             string
	renamed        int    // number of renames
	diskGeneration int    // number of times the disk was replaced
	site           string // name of its site, or "" if it has none
	expect         int    // bootstrap_expect
	isOn           bool
	disk           *rig.Disk // holds its data directory; nil without CISTERN_OPERATIONS_DISKS
	device         *device

	address, gossip, listen string // for devices, site.gossip and site.listen
}

// newGateway adds a gateway with an empty disk, without starting it.
func (w *walk) newGateway(id string) (*gateway, error) {
	g := &gateway{w: w, id: id}
	if w.disks {
		d, err := rig.NewDisk(diskSize)
		if err != nil {
			return nil, err
		}
		g.disk = d
	}
	for _, dir := range []string{g.dir(), g.data()} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, err
		}
	}
	if err := g.chooseAddresses(); err != nil {
		return nil, err
	}
	w.gateways = append(w.gateways, g)
	g.device = startDevice(g)
	return g, nil
}

// chooseAddresses sets new addresses.
func (g *gateway) chooseAddresses() (err error) {
	for _, address := range []*string{&g.address, &g.gossip, &g.listen} {
		if *address, err = rig.FreeAddress(); err != nil {
			return err
		}
	}
	return nil
}

func (g *gateway) dir() string { return filepath.Join(g.w.dir, g.id) }

func (g *gateway) data() string {
	if g.disk != nil {
		return filepath.Join(g.disk.Dir, "data")
	}
	return filepath.Join(g.dir(), "data")
}

// configure writes the gateway's configuration with the current addresses of its site.
func (g *gateway) configure() error {
	name := "gateway-" + g.id
	if g.renamed > 0 {
		name += fmt.Sprint("-", g.renamed)
	}
	more := gatewayTOML
	if g.site != "" {
		key, err := g.w.key(g.site)
		if err != nil {
			return err
		}
		g.expect = len(g.w.members(g.site))
		var join []string
		for _, other := range g.w.members(g.site) {
			if other != g {
				join = append(join, strconv.Quote(other.gossip))
			}
		}
		more += fmt.Sprintf("[site]\nkey_file = %q\ngossip = %q\nlisten = %q\njoin = [%s]\nbootstrap_expect = %d\n",
			key, g.gossip, g.listen, strings.Join(join, ", "), g.expect)
	}
	r, err := rig.NewGatewayAt(g.w.programs.Cistern, name, g.address, g.dir(), g.data(), g.w.uplink.Address(), more)
	if err != nil {
		return err
	}
	g.Gateway = r
	return g.Set("status", "report", "2s") // see awaitReports
}

func (g *gateway) start(ctx context.Context) error {
	if g.isOn {
		return nil
	}
	if err := g.configure(); err != nil {
		return err
	}
	if err := g.Start(ctx); err != nil {
		return fmt.Errorf("%s does not start: %w", g.Name, err)
	}
	g.isOn = true
	return nil
}

// isServing reports whether the gateway must acknowledge records, which is when it and all other gateways in
// its site are running.
func (g *gateway) isServing() bool {
	if g.site == "" {
		return g.isOn
	}
	return !slices.ContainsFunc(g.w.members(g.site), func(m *gateway) bool { return !m.isOn })
}

// cutPower cuts the gateway's power. Unsynced data is lost only if the gateway has its own disk.
func (g *gateway) cutPower() error {
	if !g.isOn {
		return nil
	}
	g.isOn = false
	g.Kill() // first, because a flush that overlaps Abort can report success for data that is lost
	g.keepLog()
	if g.disk == nil {
		return nil
	}
	return errors.Join(g.disk.Abort(), g.disk.Reattach())
}

func (g *gateway) shutDown() error {
	if !g.isOn {
		return nil
	}
	g.isOn = false
	err := g.Terminate()
	g.keepLog()
	return err
}

func (g *gateway) keepLog() {
	output := g.Process().Output()
	g.w.log = append(g.w.log, fmt.Sprintf("%s:\n%s", g.Name, output))
	for _, match := range renamedTo.FindAllStringSubmatch(output, -1) {
		g.w.orphaned = append(g.w.orphaned, match[1])
	}
}

// whileOff calls do while the gateway is off. If it was running before, it is started again.
func (g *gateway) whileOff(ctx context.Context, do func() error) error {
	wasOn := g.isOn
	if err := g.cutPower(); err != nil {
		return err
	}
	if err := do(); err != nil || !wasOn {
		return err
	}
	return g.start(ctx)
}

// restart restarts the gateway with its current configuration. A gateway that is off stays off.
func (g *gateway) restart(ctx context.Context) error {
	return g.whileOff(ctx, func() error { return nil })
}

// statusText returns the output of "cistern status".
func (g *gateway) statusText() string {
	out, err := g.Run("status", "--wide")
	if err != nil {
		return errors.Join(errors.New(out), err).Error()
	}
	return strings.TrimSpace(out)
}
