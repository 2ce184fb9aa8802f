package main

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
)

const siteRecoverHelp = `Recover restarts a site that has lost the majority of its voters for good. This
gateway becomes the only voter. The site keeps its records, and gets a new id.
Stop all gateways first.

1. On every remaining gateway run

    $ cistern site recover --config cistern.toml --dry-run

Choose the gateway with the highest term. If several have it, choose the one
with the highest log entry.

2. On this gateway only, run

    $ cistern site recover --config cistern.toml

It lists the partitions that have no in-sync replica here, and asks for
confirmation.

3. On every other remaining gateway run, before you start it again,

    $ cistern site forget --config cistern.toml

The recovered gateway continues with its records. The others get new replicas,
and drain their old records themselves, so that no record is lost.

Do not use this command if the majority is only unreachable. The majority would
continue without this gateway, and there would be two sites (SITE_CONFLICT).
`

// quorumFolder is the folder in a gateway's data folder that has the metadata of its site.
const quorumFolder = "quorum"

// stoppedMember is a stopped gateway of a site, and the site's metadata on its flash.
type stoppedMember struct {
	config config.Config
	quorum.Report
}

// stoppedMember reads the metadata of the gateway that the flags name.
func (f *gatewayFlags) stoppedMember() (*stoppedMember, error) {
	c, err := f.loadExisting()
	if err != nil {
		return nil, err
	}
	c.Gateway.Name = agent.Name(&c.Gateway)
	n, err := segstore.Inspect(c.Gateway.Data)
	if err != nil {
		return nil, withHint(err, "name the gateway's configuration with --config")
	}
	if n.InUse {
		return nil, withHint(errors.New("a gateway is running on this store"), "stop it first, and wait until its process has ended")
	}
	dir := filepath.Join(c.Gateway.Data, quorumFolder)
	r, err := quorum.Inspect(dir)
	if errors.Is(err, fs.ErrNotExist) || err == nil && r.LogIndex == 0 && len(r.Promised) == 0 {
		return nil, errNoSite(&c)
	}
	return &stoppedMember{c, r}, err
}

func errNoSite(c *config.Config) error {
	return withHint(fmt.Errorf("the gateway in %s does not belong to a site", c.Gateway.Data), "run the command on a gateway of the site")
}

func newSiteRecover() *cobra.Command {
	var dry bool
	c := localCommand(&cobra.Command{
		Use:   "recover",
		Short: "restart a site that lost most of its voters",
		Long:  siteRecoverHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, gateway *gatewayFlags, _ []string) error {
		s, err := gateway.stoppedMember()
		if err != nil {
			return err
		}
		if s.LogIndex == 0 {
			return errNoSite(&s.config)
		}
		self, err := s.self()
		if err != nil {
			return err
		}
		fmt.Fprint(c.OutOrStdout(), s.plan(self))
		if dry {
			return nil
		}
		if err := confirm(c, s.config.Gateway.Site); err != nil {
			return err
		}
		done, err := agent.RecoverSite(s.config, self)
		if err != nil {
			return err
		}
		return writeLine(c.OutOrStdout(), "The site now has the id %s and the only voter %s. Start the gateway.", done.NewSite, self.Name)
	})
	c.Flags().BoolVar(&dry, "dry-run", false, "show the effect, and change nothing")
	return withYes(c)
}

// self returns this gateway as a voter, with the address that the site has for it.
func (s *stoppedMember) self() (quorum.Server, error) {
	name := s.config.Gateway.Name
	var names []string
	for _, x := range s.Servers {
		if x.Name == name {
			return x, nil
		}
		names = append(names, x.Name)
	}
	for _, m := range s.Members {
		if m.Name == name {
			return quorum.Server{Name: name, Address: m.Address}, nil
		}
	}
	return quorum.Server{}, withHint(fmt.Errorf("the site has no gateway %q", name),
		"it has "+strings.Join(names, ", ")+"; name this gateway's configuration with --config. If this gateway was still joining, recover "+
			"at another one. If there is none, run `cistern site forget` on all: they form a new site and keep their records")
}

// plan describes the effect of a recovery, and lists the partitions without an in-sync replica here.
func (s *stoppedMember) plan(self quorum.Server) string {
	var b strings.Builder
	writeLine(&b, "%s has the metadata of the site %s (id %s) up to log entry %d of term %d.", self.Name, s.config.Gateway.Site, orDash(s.Site), s.LogIndex, s.Term)
	var voters []string
	for _, x := range s.Servers {
		if x.Voter {
			voters = append(voters, x.Name)
		}
	}
	writeLine(&b, "Voters so far: %s. Only voter after this: %s.", strings.Join(voters, ", "), self.Name)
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
	b.WriteString("\nRun `cistern site forget` on the other remaining gateways before you start them.\n\n")
	return b.String()
}

// inSync returns the ISR of a partition. If it is empty, it returns the last one that was not.
func inSync(img *metadata.Image, id metadata.PartitionID) []string {
	p := img.Partition(id)
	if len(p.ISR) == 0 {
		return img.NamesOf(p.LastISR)
	}
	return img.NamesOf(p.ISR)
}
