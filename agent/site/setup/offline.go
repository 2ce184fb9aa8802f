package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore"
)

// ErrRunning means that the gateway is not stopped.
var ErrRunning = errors.New("a gateway is running on this store")

// ErrMajorityRemains means that the remaining voters are a majority, so a recovery would create a second site.
var ErrMajorityRemains = errors.New("this gateway is stopped, and its site keeps a majority")

// QuorumDir is the subdirectory of a gateway's data directory that holds its site's metadata.
const QuorumDir = "quorum"

// Stopped is a stopped gateway of a site, and the site's metadata on its disk.
type Stopped struct {
	Config config.Config
	quorum.Report
}

// InspectStopped reads the metadata of the stopped gateway with config c. It returns [ErrRunning] if it
// is not stopped, and [fs.ErrNotExist] if the data directory is
// missing.
func InspectStopped(c config.Config) (*Stopped, error) {
	c.Gateway.Name = datadir.Name(&c.Gateway)
	n, err := segstore.Inspect(c.Gateway.Data)
	if err != nil {
		return nil, fault.WithHint(err, "specify the gateway's config with --config")
	}
	if n.InUse {
		return nil, ErrRunning
	}
	report, err := quorum.Inspect(filepath.Join(c.Gateway.Data, QuorumDir))
	empty := err == nil && report.LogIndex == 0 && len(report.Promised) == 0
	if empty || errors.Is(err, fs.ErrNotExist) {
		return nil, errNotMember(&c)
	}
	return &Stopped{c, report}, err
}

func errNotMember(c *config.Config) error {
	return fault.WithHint(fmt.Errorf("the gateway in %s does not belong to a site", c.Gateway.Data), "run the command on a gateway of the site")
}

// Leave makes the gateway forget its site. It keeps its records.
func (s *Stopped) Leave() error { return datadir.ForgetSite(s.Config) }

// PlanRecovery checks that the site has no majority without the gateways in gone, and returns this gateway as the new
// voter. Otherwise it returns [ErrMajorityRemains], or [fault.NotFound] for an unknown name.
func (s *Stopped) PlanRecovery(gone []string) (self quorum.Server, err error) {
	if s.LogIndex == 0 {
		return self, errNotMember(&s.Config)
	}
	if self, err = s.self(); err != nil {
		return self, err
	}
	return self, s.checkMajorityIsGone(gone)
}

// Recover makes self, from PlanRecovery, the only voter. It returns the site's new ID.
func (s *Stopped) Recover(self quorum.Server) (siteID string, err error) {
	done, err := datadir.RecoverSite(s.Config, self)
	if err != nil {
		return "", err
	}
	return done.NewSite, nil
}

// checkMajorityIsGone returns an error if a name is unknown, or if the remaining voters are a majority. They
// could then continue the site, and a recovery would create a second one.
func (s *Stopped) checkMajorityIsGone(gone []string) error {
	known := s.names()
	for _, name := range gone {
		if !slices.Contains(known, name) {
			return fault.WithHint(fault.NotFound.Errorf("the site has no gateway %q", name), "it has "+strings.Join(known, ", "))
		}
	}
	voters := s.Voters()
	remaining := slices.DeleteFunc(slices.Clone(voters), func(name string) bool { return slices.Contains(gone, name) })
	if 2*len(remaining) <= len(voters) {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrMajorityRemains, strings.Join(remaining, ", "))
}

// names returns the gateways of the site, sorted.
func (s *Stopped) names() (all []string) {
	for _, x := range s.Servers {
		all = append(all, x.Name)
	}
	for _, m := range s.Members {
		all = append(all, m.Name)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// self returns this gateway as a voter, with the address that the site has for it.
func (s *Stopped) self() (quorum.Server, error) {
	name := s.Config.Gateway.Name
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
	return quorum.Server{}, fault.WithHint(fmt.Errorf("the site has no gateway %q", name),
		"it has "+strings.Join(s.names(), ", ")+"; specify this gateway's config with --config. If this gateway was still joining, run the command "+
			"on another one. If there is none, run `cistern site remove` without a name on all: they form a new site and keep their records")
}

// InSync returns the ISR and the ELR of a partition. If the ISR is empty, it returns the last one that was not.
func (s *Stopped) InSync(id metadata.PartitionID) []string {
	p := s.Image.Partition(id)
	return s.Image.NamesOf(slices.Concat(p.ISR, p.ELR, p.LastISR))
}
