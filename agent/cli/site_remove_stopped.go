package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
)

// quorumFolder is the folder in a gateway's data folder that has the metadata of its site.
const quorumFolder = "quorum"

// stoppedMember is a stopped gateway of a site, and the site's metadata on its flash.
type stoppedMember struct {
	config config.Config
	quorum.Report
}

// stoppedMember reads the metadata of the gateway that the flags name.
func (r *removal) stoppedMember() (*stoppedMember, error) {
	c, err := r.gateway.loadStopped()
	if err != nil {
		return nil, err
	}
	c.Gateway.Name = agent.Name(&c.Gateway)
	n, err := segstore.Inspect(c.Gateway.Data)
	if err != nil {
		return nil, withHint(err, "name the gateway's configuration with --config")
	}
	if n.InUse {
		hint := "it is starting or stopping: try again in a moment"
		if len(r.names) == 0 {
			hint = "name the gateway to remove. If this one is to leave its site, stop it first"
		}
		return nil, withHint(errors.New("a gateway is running on this store"), hint)
	}
	dir := filepath.Join(c.Gateway.Data, quorumFolder)
	report, err := quorum.Inspect(dir)
	if errors.Is(err, fs.ErrNotExist) || err == nil && report.LogIndex == 0 && len(report.Promised) == 0 {
		return nil, errNoSite(&c)
	}
	return &stoppedMember{c, report}, err
}

func errNoSite(c *config.Config) error {
	return withHint(fmt.Errorf("the gateway in %s does not belong to a site", c.Gateway.Data), "run the command on a gateway of the site")
}

// leaveSite makes the gateway forget its site.
func (r *removal) leaveSite(c *cobra.Command, s *stoppedMember) error {
	name := s.config.Gateway.Name
	writeLine(c.OutOrStdout(), "%s will leave the site %s (id %s) and join the next one it finds. If that is another site, %s",
		name, s.config.Gateway.Site, orDash(s.Site), recordsNotice)
	if r.dry {
		return nil
	}
	if err := confirm(c, name); err != nil {
		return err
	}
	auditOffline(c, s.config.Gateway.Data, "site.leave", nil)
	if err := agent.ForgetSite(s.config); err != nil {
		return err
	}
	return writeLine(c.OutOrStdout(), "Done. Start the gateway. If it does not return to this site, run %s at a gateway there.", removeCommand([]string{name}))
}

// recordsNotice ends a sentence about a gateway that joins another site.
const recordsNotice = "its old records become orphaned logs, which the site replicates and drains."

// recoverSite makes the gateway the only voter of a site that has no majority without the named gateways.
func (r *removal) recoverSite(c *cobra.Command, s *stoppedMember) error {
	if s.LogIndex == 0 {
		return errNoSite(&s.config)
	}
	self, err := s.self()
	if err != nil {
		return err
	}
	if err := s.checkMajorityIsGone(r.names); err != nil {
		return err
	}
	fmt.Fprint(c.OutOrStdout(), s.plan(self))
	if r.dry {
		return nil
	}
	if err := confirm(c, s.config.Gateway.Site); err != nil {
		return err
	}
	auditOffline(c, s.config.Gateway.Data, "site.recover", map[string][]string{"gone": r.names})
	done, err := agent.RecoverSite(s.config, self)
	if err != nil {
		return err
	}
	return writeLine(c.OutOrStdout(), "The site now has the id %s and the only voter %s. Start the gateway, and run %s again.", done.NewSite, self.Name, removeCommand(r.names))
}

// checkMajorityIsGone returns an error if a name is unknown, or if the other voters are a majority. These could go on with the
// site, so a recovery would make a second one.
func (s *stoppedMember) checkMajorityIsGone(gone []string) error {
	known := s.names()
	for _, name := range gone {
		if !slices.Contains(known, name) {
			return errNoMember(name, known)
		}
	}
	voters := s.voters()
	remaining := slices.DeleteFunc(slices.Clone(voters), func(name string) bool { return slices.Contains(gone, name) })
	if 2*len(remaining) <= len(voters) {
		return nil
	}
	return &exitError{fmt.Errorf("this gateway is stopped, and its site keeps a majority: %s", strings.Join(remaining, ", ")),
		"start the gateway, and run the command again. If more gateways are gone for good, or have lost their data, name them all", exitNotRunning}
}

// names returns the gateways of the site, sorted.
func (s *stoppedMember) names() (all []string) {
	for _, x := range s.Servers {
		all = append(all, x.Name)
	}
	for _, m := range s.Members {
		all = append(all, m.Name)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (s *stoppedMember) voters() (names []string) {
	for _, x := range s.Servers {
		if x.Voter {
			names = append(names, x.Name)
		}
	}
	return names
}

// self returns this gateway as a voter, with the address that the site has for it.
func (s *stoppedMember) self() (quorum.Server, error) {
	name := s.config.Gateway.Name
	for _, x := range s.Servers {
		if x.Name == name {
			return x, nil
		}
	}
	for _, m := range s.Members {
		if m.Name == name {
			return quorum.Server{Name: name, Address: m.Address}, nil
		}
	}
	return quorum.Server{}, withHint(fmt.Errorf("the site has no gateway %q", name),
		"it has "+strings.Join(s.names(), ", ")+"; name this gateway's configuration with --config. If this gateway was still joining, run the command "+
			"at another one. If there is none, run `cistern site remove` without a name on all: they form a new site and keep their records")
}

// plan describes the effect of a recovery, and lists the partitions without an in-sync replica here.
func (s *stoppedMember) plan(self quorum.Server) string {
	var b strings.Builder
	b.WriteString("The site has no majority without these gateways, so it has to be recovered.\nIf they are only unreachable, stop here: there would be two sites.\n\n")
	writeLine(&b, "%s has the metadata of the site %s (id %s) up to log entry %d of term %d.", self.Name, s.config.Gateway.Site, orDash(s.Site), s.LogIndex, s.Term)
	writeLine(&b, "Voters so far: %s. Only voter after this: %s.", strings.Join(s.voters(), ", "), self.Name)
	b.WriteString("Later changes to the site, which this gateway does not have, are lost.\n")
	lost := s.Lost([]string{self.Name})
	total := 0
	for _, st := range s.Image.Streams {
		total += len(st.Partitions)
	}
	fmt.Fprintf(&b, "\nPartitions in sync here, which stay available: %d of %d.\n", total-len(lost), total)
	if len(lost) > 0 {
		b.WriteString("The others wait until one of these gateways is back:\n\n")
		t := table{left: []int{1}}
		for _, id := range lost {
			t.row("    "+id.String(), strings.Join(inSync(s.Image, id), ", "))
		}
		t.write(&b)
		b.WriteString("\nIf none of them comes back, run `cistern partitions elect --unclean` to continue\nwithout their records. If one of them is started later, with its card and an\n[uplink], it drains these records itself.\n")
	}
	b.WriteString("\nRun `cistern site remove` without a name on the other remaining gateways, before\nyou start them.\n\n")
	return b.String()
}

// inSync returns the ISR and the ELR of a partition. If the ISR is empty, it returns the last one that was not.
func inSync(img *metadata.Image, id metadata.PartitionID) []string {
	p := img.Partition(id)
	return img.NamesOf(slices.Concat(p.ISR, p.ELR, p.LastISR))
}
