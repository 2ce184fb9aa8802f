package cli

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/admin/sitedir"
	"cistern/agent/config"
	"cistern/agent/site/setup"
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
