package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/dispatch"
	"cistern/gossip/base/human"
)

// sendConfig sends a config change through Kafka. Nothing is sent unless the change is valid for all sites.
func (cmd configCommand) sendConfig(c *cobra.Command, flags *rolloutFlags, wait time.Duration, args []string) error {
	if flags.timeout < configdata.MinTimeout || flags.timeout > configdata.MaxTimeout {
		return usageError("", "--timeout is %s; the allowed range is %s to %s", flags.timeout, configdata.MinTimeout, human.Age(configdata.MaxTimeout))
	}
	sites, err := flags.kafkaSites()
	if err != nil {
		return err
	}
	if sites.unusable != nil {
		return sites.unusable
	}
	defer sites.follow(c)()
	if err := checkStaging(sites.all, wait); err != nil {
		return err
	}
	label := cmd.label(flags.label, sites.operator, args, "")
	requests := map[*dispatch.Site]*siteconfig.ChangeRequest{}
	var preview sitesPreview
	for _, site := range sites.all {
		requests[site] = &siteconfig.ChangeRequest{Change: configdata.Change{Site: site.Name(), Timeout: flags.timeout, Force: flags.force}, Label: label}
		err := cmd.prepare(requests[site], site, args, &preview)
		if err != nil && len(sites.all) > 1 {
			err = fmt.Errorf("%s: %w", site.Name(), err)
		}
		if err != nil {
			return unchanged(err)
		}
	}
	if len(preview.noRoute) == len(sites.all) {
		return unchanged(preview.noRoute[0])
	}
	out := c.OutOrStdout()
	preview.print(out)
	switch isMany := len(sites.all) > 1; {
	case isMany && requests[sites.all[0]].Replacement != nil: // even in a script, since --merge is easy to forget
		writeLine(out, "Without --merge, this replaces the whole site config of each site.")
		err = confirm(c, "replace")
	case isMany || preview.restarts:
		err = sites.confirm(c)
	}
	if err != nil {
		return err
	}
	r := &dispatch.Rollout{Label: label, Wait: wait, Timeout: flags.timeout}
	r.Seal = func(s *dispatch.Site) ([]byte, error) {
		requests[s].Revision = r.Revision
		return requests[s].Seal(sites.operator, s.Key)
	}
	r.Record = func(s *dispatch.Site) error {
		return s.Dir.Record(requests[s].Effect(), r.Sent())
	}
	if err := sites.run(c, out, r); err != nil {
		return err
	}
	if !slices.ContainsFunc(sites.all, func(s *dispatch.Site) bool { return !s.Response.WasNotSet }) {
		return &exitError{fmt.Errorf("%s is not in the site config", strings.Join(args, " ")), "check its spelling; nothing was changed", exitRejected}
	}
	return nil
}

// sitesPreview is what a config change does to its sites.
type sitesPreview struct {
	diffs, notes human.Groups
	restarts     bool
	noRoute      []error // see edited
}

func (p *sitesPreview) print(w io.Writer) {
	for diff, names := range p.diffs.All() {
		writeLine(w, "Changes at %s:", human.Names(names))
		fmt.Fprint(w, paintDiff(diff, newColors(w)))
	}
	printGroups(w, &p.notes)
	if p.restarts {
		writeLine(w, "%s the gateways restart one at a time, unless only live options change.", reconnectNotice)
	}
}

// checkStaging returns an error if the command could not tell whether a change has failed at the first of many sites.
func checkStaging(sites []*dispatch.Site, wait time.Duration) error {
	if len(sites) == 1 {
		return nil
	}
	if wait <= 0 {
		return usageError("remove --wait 0", "a config change goes to many sites in waves, so the command has to wait for each")
	}
	for _, s := range sites {
		if s.ReportsErr != nil {
			return fmt.Errorf("a config change for many sites needs their reports: %w", s.ReportsErr)
		}
	}
	return nil
}

// prepare fills in a site's request, and adds its effect to all.
func (cmd configCommand) prepare(request *siteconfig.ChangeRequest, site *dispatch.Site, args []string, all *sitesPreview) error {
	routes, err := site.Dir.Routes()
	if err != nil {
		return err
	}
	from, err := cmd.edit(request, routes, args)
	if err != nil {
		return err
	}
	if _, err := configdata.Compress(request); err != nil { // too large
		return err
	}
	preview, err := site.Dir.Preview(request.Effect(), from.file, from.text)
	if site.Dir == nil {
		preview.Restarts = !request.IsLive()
	}
	all.restarts = all.restarts || preview.Restarts
	all.diffs.Add(site.Name(), preview.Diff)
	if from.noRoute != nil {
		all.noRoute = append(all.noRoute, from.noRoute)
		all.notes.Add(site.Name(), human.OneLine(from.noRoute.Error()))
	}
	for _, note := range reportNotes(site) {
		all.notes.Add(site.Name(), note)
	}
	return err
}

// reportNotes says why the site may differ from its directory, or won't respond soon.
func reportNotes(s *dispatch.Site) (notes []string) {
	switch seen := s.Report.LastSeen; {
	case s.ReportsErr != nil:
		notes = append(notes, fmt.Sprintf("its state is unknown: %v", s.ReportsErr))
	case s.Report.IsOffline && seen.IsZero():
		notes = append(notes, "has never reported")
	case s.Report.IsOffline:
		notes = append(notes, "offline since "+timeOfDay(seen, time.Now()))
	}
	if s.Dir == nil {
		return append(notes, "its current values are unknown without its directory")
	}
	if change := s.Dir.ChangeFromElsewhere(s.Report.Config); change != "" {
		notes = append(notes, "its values may differ: "+change+" was not made from its directory")
	}
	return notes
}
