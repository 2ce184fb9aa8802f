package setup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/install/service"
	"cistern/agent/site"
	"cistern/agent/site/invite"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Join adds the gateway to an existing site. Call [Gateway.BeginJoin], Install, Restart and AwaitSync, in that order.
type Join struct {
	*Gateway
	Offer     *invite.Offer
	Host      api.Member // the inviting gateway
	LocalAddr string     // the local address from which this host reaches it

	notCopied []string // the per-gateway options of the inviting gateway
}

// BeginJoin fetches the offer for an invitation, and checks that the gateway may join that site. It changes nothing.
// It returns the errors of [invite.Fetch], and fails if the gateway must first leave another site.
func (g *Gateway) BeginJoin(ctx context.Context, code invite.Code) (j *Join, err error) {
	j = &Join{Gateway: g}
	if j.Offer, j.LocalAddr, err = invite.Fetch(ctx, code); err != nil {
		return nil, err
	}
	for i := range j.Offer.Members {
		m := &j.Offer.Members[i]
		m.Name = human.Printable(m.Name)
		if m.Self {
			j.Host = *m
		}
	}
	switch id := j.siteID(); {
	case j.running != nil && j.running.Site != nil && j.running.Site.Quorum.Removed:
		return nil, g.errOtherSite("this gateway was removed from its site")
	case id != "" && id != j.Offer.SiteID:
		return nil, g.errOtherSite(fmt.Sprintf("this gateway belongs to another site (%s, id %s)", j.before.Gateway.Site, id))
	}
	return j, nil
}

// Joined is the result of [Join.Install].
type Joined struct {
	Installed
	Name      string   // the gateway's name in the site
	UpToDate  bool     // it is a member with the same files already, so nothing was installed and only Name is set
	Changed   []string // the files that are new or different
	HadConfig bool     // it had a cistern.toml before
	NotCopied []string // the per-gateway options of the inviting gateway, other than those in [gateway]
	Untrusted []string // this gateway's own certificates that are not from the site's CA
}

// Install writes the files of the offer into the gateway's config directory. name is the gateway's new name,
// or "" to keep the current one if possible. It fails if a running gateway has that name.
func (j *Join) Install(name string) (*Joined, error) {
	files, err := j.makeFiles()
	if err != nil {
		return nil, err
	}
	if name, err = j.chooseName(name, files); err != nil {
		return nil, err
	}
	untrusted, err := j.ownCertificates(name, files)
	if err != nil {
		return nil, err
	}
	changed := slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool {
		old := j.read(name)
		return old != nil && bytes.Equal(old, files[name])
	})
	isMember := j.running != nil && j.running.Site != nil && j.running.Site.Formed
	if isMember && len(changed) == 0 {
		return &Joined{Name: name, UpToDate: true}, nil
	}
	book := site.AddressBook{Gateways: j.Offer.Gateways}
	if j.Offer.SiteID != "" {
		book.Expect = new(0)
	}
	r := &Joined{Installed: Installed{change: "site-join"}, Name: name, Changed: changed, Untrusted: untrusted, HadConfig: j.read(config.MainFile) != nil}
	r.NotCopied = slices.DeleteFunc(j.notCopied, func(key string) bool { return strings.HasPrefix(key, "gateway.") })
	if r.Config, err = j.install(r.change, files, book); err != nil {
		return nil, err
	}
	return r, nil
}

// chooseName returns the gateway's name, and writes it to the overlay if it is new. requested may be "". If a
// running gateway already uses the host name, as happens with several hosts named "raspberrypi", the last
// part of this gateway's address is appended.
func (j *Join) chooseName(requested string, files map[string][]byte) (name string, err error) {
	present := j.name
	taken := func(name string) bool {
		return slices.ContainsFunc(j.Offer.Members, func(m api.Member) bool {
			inSite := j.running != nil && j.running.Site != nil
			isThis := inSite && j.running.Site.Self() != nil && j.running.Site.Self().Address == m.Address
			return m.Name == name && m.State == api.MemberAlive && !isThis
		})
	}
	name = cmp.Or(requested, present)
	if taken(name) && requested == "" && j.before.Gateway.Name == "" {
		name += "-" + j.LocalAddr[strings.LastIndexAny(j.LocalAddr, ".:")+1:]
		j.hooks.Notef("Another gateway has the name %s, so this one is %s.", present, name)
	}
	if taken(name) {
		return "", fault.WithHint(fmt.Errorf("the site has a gateway %s, and it is running; nothing was changed", name), "give this one another name with --name NAME")
	}
	if name != present {
		files[config.OverlayFile], err = service.Set(j.overlay(files), "gateway.name", name)
	}
	return name, err
}

// Membership is the progress of a joining gateway.
type Membership int

const (
	NotJoined Membership = iota // it has not joined in time, and keeps trying
	Forming                     // it has found other gateways, but the site needs more of them to form
	Member                      // it has joined; some of its replicas may still be catching up
)

// AwaitSync waits up to 30 seconds until the restarted gateway is in sync, and returns its last status. If the
// gateway does not respond as part of a site in that time, it returns [fault.OutcomeUnknown].
func (j *Join) AwaitSync(ctx context.Context, client *api.Client) (Membership, *api.Document, error) {
	for start := time.Now(); ; {
		d, err := client.Status(ctx)
		late := time.Since(start) > syncTimeout
		switch {
		case err != nil || d.Site == nil:
			if late {
				return NotJoined, nil, fault.WithHint(fault.OutcomeUnknown.Wrap(cmp.Or(err, api.ErrNoSite)), "`journalctl -u cistern` shows why")
			}
		case !d.Site.Formed && j.Offer.SiteID == "" && len(d.Site.Members) > 1:
			return Forming, d, nil
		case !d.Site.Formed || d.Site.WaitsFor != "":
			if late {
				return NotJoined, d, nil
			}
		case !late && !HasSiteConfig(d, j.Offer.Revision): // it will restart once more to apply it
		default:
			inSync, outOfSync := CountInSync(d)
			placementDone := inSync > 0 || time.Since(start) > placementTimeout
			if late || (outOfSync == 0 && placementDone) {
				return Member, d, nil
			}
		}
		if err := retry.Sleep(ctx, syncPollInterval); err != nil {
			return NotJoined, nil, err
		}
	}
}

const (
	syncPollInterval = 100 * time.Millisecond
	syncTimeout      = 30 * time.Second
	// placementTimeout is how long a new member waits for its first replica. A site may have enough gateways
	// without it.
	placementTimeout = 3 * time.Second
)

// HasSiteConfig reports whether a gateway is running with at least the given revision of the site config, or
// has rejected it.
func HasSiteConfig(d *api.Document, revision int64) bool {
	s := cmp.Or(d.SiteConfig, new(api.SiteConfigState))
	return (s.Revision >= revision && !s.RollingOut) || s.Rejected != nil
}

// CountInSync returns how many of a gateway's replicas are in sync, and how many are not. The first count
// excludes tables, which every gateway has.
func CountInSync(d *api.Document) (inSync, outOfSync int) {
	for s, p := range d.Partitions() {
		switch {
		case s.Origin != "":
		case !slices.Contains(p.Replicas, d.Gateway.Name):
		case !slices.Contains(p.ISR, d.Gateway.Name):
			outOfSync++
		case !metadata.IsReserved(s.Name):
			inSync++
		}
	}
	return inSync, outOfSync
}
