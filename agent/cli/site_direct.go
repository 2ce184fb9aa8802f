package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/admin/sitedir"
	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/transport"
)

// siteDir returns the directory of the site that a command addresses directly, or nil without --site.
func (r *remote) siteDir() (*sitedir.Dir, error) {
	if r.site == nil && len(r.sites) > 0 {
		site, err := r.sites.one()
		if err != nil {
			return nil, err
		}
		r.site = &site
	}
	switch {
	case r.site == nil:
		return nil, nil
	case r.site.dir == nil:
		return nil, usageError("pass its directory, or use --gateway and --key-file, or --via-kafka", "this computer has made no card for a site %q", r.site.name)
	}
	return r.site.dir, checkKeyFile(r.site.dir, r.keyFile)
}

func checkKeyFile(dir *sitedir.Dir, file string) error {
	if file != "" && !dir.HasKey(file) {
		return usageError("remove --key-file", "%s has no key of the site in %s", file, dir.Path)
	}
	return nil
}

// probeTimeout is how long a gateway has to respond before the next address is tried.
const probeTimeout = 3 * time.Second

// findGateway returns the first address at which a gateway has the site's key.
func findGateway(dir *sitedir.Dir, d *transport.Dialer) (string, error) {
	for _, address := range dir.Addresses() {
		address = resolveMDNS(address)
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		conn, err := d.Dial(ctx, address, api.Protocol)
		cancel()
		if err == nil {
			return address, conn.Close()
		}
	}
	err := fmt.Errorf("no gateway of %s responds at %s", dir.Name(), strings.Join(dir.Addresses(), ", "))
	return "", &exitError{err, "specify its address with --gateway. For a site behind NAT, `config` and `user` have --via-kafka", exitNotRunning}
}

// forEachSite calls run once, or with --site once for each site. A site that fails does not hold up the others, unless stops is
// set and the site was reached: the change may be the cause.
func (f *gatewayFlags) forEachSite(c *cobra.Command, stops bool, run func() error) error {
	sites, broken := f.remote.sites.find()
	if broken != nil && (stops || len(sites) == 0) {
		return broken
	}
	if len(sites) < 2 && broken == nil {
		return run()
	}
	if f.remote.gateway+f.remote.keyFile != "" {
		return usageError("", "--gateway and --key-file are for one site, and --site has %d", len(sites))
	}
	if err := confirmOnTerminal(c, fmt.Sprintf("Change %d sites, one after another?", len(sites))); err != nil {
		return err
	}
	var failed, skipped []string
	isStopped := false
	for _, site := range sites {
		if isStopped || c.Context().Err() != nil {
			skipped = append(skipped, site.name)
			continue
		}
		fmt.Fprintf(c.ErrOrStderr(), "%s:\n", site.name)
		f.remote.site = &site
		if err := run(); err != nil {
			wasReached := printError(c.ErrOrStderr(), err) != exitNotRunning
			isStopped = stops && wasReached && !errors.Is(err, fault.NotFound) // this site has nothing to unset
			failed = append(failed, site.name)
		}
	}
	if len(failed)+len(skipped) == 0 {
		return fault.OutcomeUnknown.Wrap(broken)
	}
	err := fmt.Errorf("failed at %s; not tried at %s", human.Names(failed), human.Names(skipped))
	return &exitError{errors.Join(err, broken), "", exitUnknown}
}

// recordingDir returns the directory in which a direct change to the named site is repeated, or nil.
func (f *gatewayFlags) recordingDir(site string) *sitedir.Dir {
	if dir, _ := f.remote.siteDir(); dir != nil || f.remote.gateway == "" { // client has reported any error
		return dir
	}
	keyFile, _ := f.keyFile() // likewise
	return sitedir.Find(site, keyFile)
}
