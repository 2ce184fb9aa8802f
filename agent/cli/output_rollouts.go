package cli

import (
	"fmt"
	"strings"

	"cistern/agent/config/configdata"
	"cistern/agent/fleet"
	"cistern/gossip/base/human"
)

// Limits that leave room on the screen for the health summary and the first sites.
const (
	maxRolloutLines = 12 // the rollouts that don't fit are only counted
	maxFailures     = 2  // reasons for each rollout
	maxReason       = 120
)

// showRollouts prints how far each change has come, and the sites that have yet to commit it.
func showRollouts(b *strings.Builder, p colors, all []fleet.Rollout, wide bool) {
	lines := 0
	for i := range all {
		r := all[i]
		if !wide {
			r = r.Shortened(maxFailures, human.MaxNames)
		}
		text := rolloutText(p, &r, wide)
		lines += strings.Count(text, "\n")
		if fits := i == 0 || lines <= maxRolloutLines; !fits && !wide {
			showOmittedRollouts(b, all[i:])
			return
		}
		b.WriteString(text)
	}
}

func showOmittedRollouts(b *strings.Builder, omitted []fleet.Rollout) {
	awaited := 0
	for i := range omitted {
		if omitted[i].IsAwaited() {
			awaited++
		}
	}
	writeLine(b, "and %s, %d with sites waiting: --wide lists all", human.Plural(len(omitted), "earlier change"), awaited)
}

func rolloutText(p colors, r *fleet.Rollout, wide bool) string {
	var b strings.Builder
	indent := func(text string) {
		fmt.Fprintf(&b, "    %s\n", strings.Join(wrap(human.Printable(text), screenWidth-6), "\n      "))
	}
	writeLine(&b, "%s %s: %s", p.dim(changeKind(r.ToUsers)), p.bold(human.Printable(r.Label)), r.Text)
	for _, g := range r.Groups {
		isOutOfScope := g.State == fleet.NotReported && g.Count > len(g.Sites) // the change was probably not meant for them
		if !wide && (g.State == configdata.Committed || isOutOfScope) {
			continue
		}
		text := g.State + ": " + groupNames(&g, wide)
		switch reason := human.OneLine(g.Reason); {
		case reason == "":
		case wide:
			text += " (" + reason + ")"
		default:
			text += " (" + clip(reason, maxReason) + ")"
		}
		indent(text)
	}
	if r.MoreFailures > 0 {
		indent("other reasons at " + human.Plural(r.MoreFailures, "site") + ": --wide lists all")
	}
	return b.String()
}

func groupNames(g *fleet.RolloutGroup, wide bool) string {
	var names []string
	for _, name := range g.Sites {
		if !wide {
			name = clip(name, maxSite)
		}
		names = append(names, name)
	}
	text := strings.Join(names, ", ")
	if more := g.Count - len(names); more > 0 {
		text += " and " + human.Count(more) + " more"
	}
	return text
}

func changeKind(toUsers bool) string {
	if toUsers {
		return "users"
	}
	return "config"
}

// addChanges adds the latest changes of the view's only site, and those that it is waiting for.
func addChanges(t *pairs, v *fleet.View) {
	config, users := v.Changes(v.Sites[0].Name)
	for i, outcomes := range [][]configdata.Outcome{config, users} {
		toUsers := i == 1
		for _, o := range outcomes {
			t.add(changeKind(toUsers), describeOutcome(o))
		}
		for n := len(v.Rollouts) - 1; n >= 0; n-- {
			if r := &v.Rollouts[n]; r.ToUsers == toUsers && r.IsAwaited() {
				t.add(changeKind(toUsers), human.Printable(r.Label)+" was sent, and is waiting")
			}
		}
	}
}
