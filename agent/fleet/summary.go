package fleet

import (
	"cmp"
	"fmt"
	"slices"

	"cistern/agent/status"
	"cistern/bridge/drain"
)

// summarize answers whether all messages are safe and on their way, in the words of `cistern status`.
func summarize(v *View) status.Summary {
	s := summarizeReports(v)
	if slices.ContainsFunc(v.Problems, func(p Problem) bool { return p.Code == centreUnreadable }) {
		s = status.Summary{Text: "The reports can't be read from the centre now. The last state: " + s.Text}
	}
	return s
}

func summarizeReports(v *View) status.Summary {
	if where := v.firstWith(status.UnsafeCodes, false); where != "" {
		return status.Summary{Text: "Some messages are not safe: " + where + "."}
	}
	lost := 0
	for i := range v.Gateways {
		if s := v.Gateways[i].State; s == Silent || s == Dead {
			lost++
		}
	}
	if lost == len(v.Gateways) {
		if lost == 0 {
			return status.Summary{Text: "No gateway has reported yet."}
		}
		return status.Summary{Text: "No gateway reports any more. Records may wait on their flash."}
	}
	isFailing := slices.ContainsFunc(v.Problems, func(p Problem) bool { return p.Severity == status.Failing })
	s := status.Summary{Text: status.SafeText(lost), IsWell: lost == 0 && !isFailing}
	if where := v.firstWith(status.DelayCodes, true); where != "" {
		s = status.Summary{Text: s.Text + ", but some can't reach the centre now: " + where + "."}
	} else {
		s.Text += v.progress() + v.siteOnly() + "."
	}
	if where := v.firstWith([]status.Code{status.Quarantined, status.MessagesRefused, status.ShareUsedUp}, false); where != "" {
		s.Text += " But " + where + "."
	}
	if where := v.firstWith(status.IntakeCodes, false); where != "" {
		s = status.Summary{Text: s.Text + " But some messages do not reach a gateway: " + where + "."}
	}
	return s
}

// progress returns whether the backlog of all gateways that report is on its way to the centre.
func (v *View) progress() string {
	if !slices.ContainsFunc(v.Gateways, func(g Gateway) bool { return g.Report == nil || g.Report.Uplink != drain.UplinkNone }) {
		if len(v.Gateways) == 1 {
			return " on this gateway. There is no uplink to the centre"
		}
		return " on these gateways. There is no uplink to the centre"
	}
	backlog, isDraining := status.Backlog{OldestSeconds: -1}, true
	for i := range v.Gateways {
		g := &v.Gateways[i]
		if g.State == Silent || g.State == Dead || g.backlog() == 0 {
			continue
		}
		backlog.Add(g.Report.Backlog)
		s, _ := slices.BinarySearchFunc(v.Sites, g.Site, func(s Site, name string) int { return cmp.Compare(s.Name, name) })
		isDraining = isDraining && v.Sites[s].Rates.Drained > 0 // another gateway of the site may drain it
	}
	return status.ProgressText(backlog, isDraining)
}

// siteOnly returns the exception for streams that never go to the centre, or "" without any.
func (v *View) siteOnly() string {
	var streams []string
	for i := range v.Gateways {
		if r := v.Gateways[i].Report; r != nil {
			streams = append(streams, r.SiteOnly...)
		}
	}
	if len(streams) == 0 {
		return ""
	}
	slices.Sort(streams)
	return ", except for " + status.SiteOnlyText(slices.Compact(streams))
}

// firstWith returns the title of the most urgent problem with one of these codes, and its gateways. With
// waiting, only gateways with a backlog count. It returns "" without any.
func (v *View) firstWith(codes []status.Code, waiting bool) string {
	for i := range v.Problems {
		p := &v.Problems[i]
		if !slices.Contains(codes, p.Code) {
			continue
		}
		var names []string
		for _, a := range p.Gateways {
			if g := v.gateway(a.Site, a.Name); !waiting || g != nil && g.backlog() > 0 {
				names = append(names, v.nameOf(a))
			}
		}
		switch len(names) {
		case 0:
		case 1:
			return p.Title + " (" + names[0] + ")"
		default:
			return fmt.Sprintf("%s (%s and %d more)", p.Title, names[0], len(names)-1)
		}
	}
	return ""
}

// nameOf returns the name of a gateway, with its site if the view has several.
func (v *View) nameOf(a Affected) string {
	if v.Site != "" {
		return a.Name
	}
	return a.Site + "/" + a.Name
}

// gateway returns a gateway of the view, or nil if it is not there.
func (v *View) gateway(site, name string) *Gateway {
	i, found := slices.BinarySearchFunc(v.Gateways, Gateway{Site: site, Name: name}, compareNames)
	if !found {
		return nil
	}
	return &v.Gateways[i]
}

func (g *Gateway) backlog() int64 {
	if g.Report == nil {
		return 0
	}
	return g.Report.Backlog.Records
}
