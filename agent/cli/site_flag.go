package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/admin/sitedir"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/site/setup"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/transport"
)

// siteFlag holds the values of --site. Each is a site's directory, a directory of those, or a site's name.
type siteFlag []string

func (f *siteFlag) add(c *cobra.Command) {
	c.Flags().StringArrayVar((*[]string)(f), "site", nil, globals.Lookup("site").Usage)
}

// takeArguments lets --site take the further directories that a shell has made of --site ~/sites/*. Call it once c is complete.
func (f *siteFlag) takeArguments(c *cobra.Command) {
	others := func(args []string) []string {
		return slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return len(*f) > 0 && sitedir.Is(arg) })
	}
	check, run := c.Args, c.RunE
	c.Args = func(c *cobra.Command, args []string) error {
		err := check(c, others(args))
		if err != nil && len(others(args)) < len(args) {
			return usageError("pass the directory that has the sites, as in --site ~/sites", "%w, besides the directories of sites", err)
		}
		return err
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		rest := others(args)
		*f = append(*f, slices.DeleteFunc(args, func(arg string) bool { return slices.Contains(rest, arg) })...)
		return run(c, rest)
	}
}

// namedSite is a site that --site names.
type namedSite struct {
	name   string
	dir    *sitedir.Dir // nil if this computer has none for the name
	isPath bool         // the directory was given, and not found by the name
}

// find returns the sites. An error that comes with sites is about other directories, which can't be read.
func (f siteFlag) find() (sites []namedSite, err error) {
	var paths []string
	for _, value := range f {
		isWord := !strings.ContainsAny(filepath.ToSlash(value), "/~") && !strings.HasPrefix(value, ".")
		switch within := sitedir.Within(value); {
		case value == "":
			return nil, usageError("", "--site is empty")
		case sitedir.Is(value) && (!isWord || hasSiteKey(value)):
			paths = append(paths, value)
		case len(within) > 0:
			paths = append(paths, within...)
		case isWord:
			sites = append(sites, namedSite{name: value, dir: sitedir.Find(value, "")})
		default:
			return nil, usageError("pass the directory from which the site's cards were made, or one that has such directories", "--site: %s has no %s", value, config.MainFile)
		}
	}
	var broken []error
	for _, path := range paths {
		dir, err := sitedir.Open(path)
		if err != nil {
			broken = append(broken, err)
			continue
		}
		sites = append(sites, namedSite{name: dir.Name(), dir: dir, isPath: true})
	}
	if sites, err = withoutRepeats(sites); err != nil {
		return nil, err
	}
	return sites, errors.Join(broken...)
}

// hasSiteKey tells the directory of a site from that of a gateway which happens to be named after its site.
func hasSiteKey(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, setup.KeyFile))
	return err == nil
}

// withoutRepeats drops sites that are named twice. Two directories with one name are an error, since they have one Kafka topic.
func withoutRepeats(sites []namedSite) (unique []namedSite, err error) {
	dirs := map[string]*sitedir.Dir{}
	for _, s := range sites {
		other, isRepeated := dirs[s.name]
		if !isRepeated {
			dirs[s.name] = s.dir
			unique = append(unique, s)
		} else if other != nil && s.dir != nil && other.Path != s.dir.Path {
			return nil, usageError("move the copy away, or give each site a name of its own", "%s and %s are both for the site %s", other.Path, s.dir.Path, s.name)
		}
	}
	return unique, nil
}

// one returns the only site, or the zero value without the flag.
func (f siteFlag) one() (namedSite, error) {
	sites, err := f.find()
	switch {
	case err != nil || len(sites) == 0:
		return namedSite{}, err
	case len(sites) > 1:
		return namedSite{}, usageError("`cistern fleet` shows many", "this command takes one site, and --site has %d", len(sites))
	}
	return sites[0], nil
}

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
