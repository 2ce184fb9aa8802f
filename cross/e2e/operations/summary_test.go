//go:build e2e

package operations

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
)

// erasure records the erasure of a disk that belonged to a site.
type erasure struct {
	disk, siteID string
	peerDisks    []string // the disks of the site's other gateways at that time
}

// recordErasure is called before the disk of a stopped gateway is erased.
func (g *gateway) recordErasure() {
	r, err := quorum.Inspect(filepath.Join(g.data(), "quorum"))
	if err != nil || r.Site == "" || g.site == "" {
		return // no other gateway relied on this disk
	}
	e := erasure{disk: g.topic(), siteID: r.Site}
	for _, other := range g.w.members(g.site) {
		if other != g {
			e.peerDisks = append(e.peerDisks, other.topic())
		}
	}
	g.w.erasures = append(g.w.erasures, e)
}

// awaitGreen waits until the gateways have no warnings, except those about losses, which checkSummary judges. It skips
// a gateway whose site has other members than the steps have given it: only an operator can decide who belongs.
func (w *walk) awaitGreen(ctx context.Context) error {
	for _, g := range w.gateways {
		d, err := g.Status(ctx)
		if err != nil {
			return err
		}
		isStranger := func(m api.Member) bool { return g.hasLeft(m.Name) || m.SiteID != d.Site.ID }
		if d.Site != nil && slices.ContainsFunc(d.Site.Members, isStranger) {
			continue
		}
		lasting := []api.Code{api.RecordsLost, api.RecordsMaybeLost}
		if len(sites(w)) > 1 { // its join option may name a gateway that now has another site's key
			lasting = append(lasting, api.SiteConflict)
		}
		if err := g.AwaitGreen(ctx, lasting...); err != nil {
			return err
		}
	}
	return nil
}

// checkSummary returns an error if the gateway with this disk reports a loss that did not happen, or if it
// claims that all data is safe, although it saw
// its site lose the disk holding the last copy of a lost record. Orphaned logs don't count until the site has
// adopted them, since only their own gateway knows about them.
func (o *oracle) checkSummary(disk string, d *api.Document, lost []record) error {
	text := d.Summary.Text
	if len(lost) == 0 && slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == api.RecordsLost }) {
		return fmt.Errorf("%s says %q, but all records have arrived: %+v", d.Gateway.Name, text, d.Health)
	}
	claimsSafety := d.Summary.Healthy || strings.Contains(text, " is lost") || strings.Contains(text, "safe")
	if !claimsSafety || d.Site == nil {
		return nil
	}
	for _, e := range o.erasures {
		if e.siteID != d.Site.ID || !slices.Contains(e.peerDisks, disk) {
			continue
		}
		for _, r := range lost {
			locations := o.inventory[r]
			if len(locations) == 0 || o.gone[r] == guarantees.UpstreamLostRecords {
				continue
			}
			last := locations[len(locations)-1]
			if last.disk == e.disk && !metadata.IsGatewayLocal(last.log.Stream) {
				return fmt.Errorf("%s says %q, but %s %d was lost with disk %s of its site (%s, offset %d)",
					d.Gateway.Name, text, r.Topic, r.Seq, e.disk, last.log, last.offset)
			}
		}
	}
	return nil
}

// lostRecords returns the acknowledged records that no upstream cluster has ever had.
func lostRecords(ledger *rig.Ledger, arrived ...records) (lost []record) {
	ledger.EachAcked(func(topic string, seq int64) {
		r := record{topic, seq}
		if !slices.ContainsFunc(arrived, func(at records) bool { return at.has(r) }) {
			lost = append(lost, r)
		}
	})
	return lost
}

// A summary that claims safety is a fault if and only if its gateway could know of a loss.
func TestOracleChecksSummary(t *testing.T) {
	o, r := newOracle(), record{"t", 1}
	o.inventory[r] = []location{{disk: "b0", log: metadata.PartitionID{Stream: stream}}}
	o.gone[r], o.erasures = guarantees.AllCopiesDestroyed, []erasure{{"b0", "x", []string{"a0"}}}
	for _, c := range []struct {
		disk, site, text string
		isFault          bool
	}{
		{"a0", "x", "b is down. Nothing is lost.", true},
		{"a0", "x", "Up to 1 message may be lost.", false},
		{"a1", "x", "b is down. Nothing is lost.", false},
		{"a0", "y", "b is down. Nothing is lost.", false},
	} {
		d := &api.Document{Summary: api.Summary{Text: c.text}, Site: &api.Site{ID: c.site}}
		if err := o.checkSummary(c.disk, d, []record{r}); (err != nil) != c.isFault {
			t.Errorf("%+v: got error %v", c, err)
		}
	}
}
