package controller

import (
	"math"
	"slices"

	"cistern/gossip/metadata"
)

// assignBridge sets the gateway that runs a bridge. NoNode removes the assignment.
func (d *draft) assignBridge(a *metadata.AssignBridge) metadata.Result {
	if err := checkText("bridge", a.Bridge, MaxNameBytes, true); err != nil {
		return reject(metadata.ErrInvalid, "%s", err)
	}
	current, assigned := d.img.Bridges[a.Bridge]
	if a.From != "" && (!assigned || d.img.NameOf(current) != a.From) {
		return reject(metadata.ErrNotAllowed, "%s no longer runs %q", a.From, a.Bridge)
	}
	if assigned && current == a.Node {
		return metadata.Result{}
	}
	if a.Node == metadata.NoNode {
		if assigned {
			delete(d.bridges(), a.Bridge)
		}
		return metadata.Result{}
	}
	m, ok := d.img.Members[a.Node]
	switch {
	case !ok:
		return unknownMember(a.Node)
	case m.Fenced:
		return reject(metadata.ErrIneligibleReplica, "%s is fenced and can't run %q", m.Name, a.Bridge)
	case !slices.Contains(m.Bridges, a.Bridge):
		return reject(metadata.ErrIneligibleReplica, "%s has no bridge %q in its configuration", m.Name, a.Bridge)
	case !assigned && len(d.img.Bridges) >= MaxBridges:
		return reject(metadata.ErrNotAllowed, "the site already has %d bridges, which is the maximum", MaxBridges)
	}
	d.bridges()[a.Bridge] = a.Node
	return metadata.Result{}
}

// putClock stores the time of a boot, which also dates all boots that share a base with it. A relative time never
// replaces one that is already known.
func (d *draft) putClock(c *metadata.PutClock) metadata.Result {
	if err := checkText("boot ID", c.Boot, MaxNameBytes, true); err != nil {
		return reject(metadata.ErrInvalid, "%s", err)
	}
	if err := checkText("boot ID", c.Base, MaxNameBytes, false); err != nil {
		return reject(metadata.ErrInvalid, "%s", err)
	}
	if _, ok := d.img.Members[c.Node]; !ok {
		return unknownMember(c.Node)
	}
	own := d.img.ClockOf(c.Boot)
	other := d.img.ClockOf(c.Base)
	distance := other.BootAt + c.BootAt - own.BootAt // from other.Base to own.Base
	switch {
	case own.Base == "" && c.Base == "":
		if distance != 0 {
			own.BootAt = c.BootAt
			d.clocks()[c.Boot] = own
		}
	case own.Base == other.Base:
	case own.Base == "":
		d.addClock(other.Base, metadata.Clock{Node: c.Node, BootAt: -distance})
	default:
		d.addClock(own.Base, metadata.Clock{Node: c.Node, Base: other.Base, BootAt: distance})
	}
	return metadata.Result{}
}

// addClock adds the clock of a boot, and moves the clocks that were relative to that boot to its base. If there are
// too many entries it deletes the oldest, because the records from that boot have probably been drained.
func (d *draft) addClock(boot string, added metadata.Clock) {
	clocks := d.clocks()
	for name, c := range clocks {
		if c.Base == boot {
			c.Base = added.Base
			c.BootAt += added.BootAt
			clocks[name] = c
		}
	}
	added.Index = d.img.Index
	clocks[boot] = added
	if len(clocks) > metadata.MaxClocks {
		delete(clocks, oldestClock(d.img))
	}
}

// oldestClock returns the boot ID with the lowest index. Indexes are unique.
func oldestClock(img *metadata.Image) (oldest string) {
	first := uint64(math.MaxUint64)
	for boot, c := range img.Clocks {
		if c.Index < first {
			oldest = boot
			first = c.Index
		}
	}
	return oldest
}
