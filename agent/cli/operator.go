package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/bridge/auth/operator"
	"cistern/gossip/base/atomicfile"
)

const operatorHelp = `Operator prints the public part of the key with which you operate gateways from
your machine. If you have no key yet, it makes one.

    $ cistern operator

The site's key lies on every card, so the thief of a card has it. It is not
enough to update or configure other gateways, or to add users. That needs an
operator's key, which lies on no card.

Add the public key to operators in [site] on every gateway, and restart them one
after the other. Several operators have a key each. To lock one out, remove its
public key, and sign the users again: see "cistern user sign".

Commands read the key from ~/.config/cistern/operator.key, from the file in the
environment variable CISTERN_OPERATOR_KEY, or from --operator-key.
`

const operatorNext = `Your operator's key is %s
Keep it on this machine, and a copy in a safe place, but never on a gateway. Add
its public key to the configuration of each gateway:

    [site]
    operators = ["%s"]

`

// operatorKeyEnv is the environment variable with the path of the operator's key.
const operatorKeyEnv = "CISTERN_OPERATOR_KEY"

// operatorFlag is the flag for the file with the operator's key.
type operatorFlag struct{ file string }

func (f *operatorFlag) add(c *cobra.Command) { takeString(c, "operator-key", &f.file) }

// find returns the path of the key file, and whether the user has named it.
func (f *operatorFlag) find() (path string, named bool) {
	if named := cmp.Or(f.file, os.Getenv(operatorKeyEnv)); named != "" {
		return named, true
	}
	dir, err := os.UserConfigDir()
	if err != nil {
		return "operator.key", false // a service or container without a home folder
	}
	return filepath.Join(dir, "cistern", "operator.key"), false
}

// load returns the operator's key, or nil if this user has none.
func (f *operatorFlag) load() (*operator.Key, error) {
	path, named := f.find()
	k, err := asRootAt(operator.Load, path)
	switch {
	case err == nil:
		return k, nil
	case !named && errors.Is(err, fs.ErrNotExist):
		return nil, nil
	}
	return nil, usageError("`cistern operator` makes a key", "%w", err)
}

// loadOrMake returns the operator's key and its path. If there is no key, it makes one.
func (f *operatorFlag) loadOrMake() (k *operator.Key, path string, err error) {
	path, _ = f.find()
	if k, err = operator.Load(path); !errors.Is(err, fs.ErrNotExist) {
		return k, path, err
	}
	host, _ := os.Hostname()
	if k, err = operator.Generate(cmp.Or(os.Getenv("USER"), "operator") + "@" + host); err != nil {
		return nil, path, err
	}
	if err := atomicfile.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, path, err
	}
	return k, path, k.Save(path)
}

func newOperator() *cobra.Command {
	var flag operatorFlag
	c := &cobra.Command{
		Use:   "operator",
		Short: "print or make the key with which you operate gateways",
		Long:  operatorHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			k, path, err := flag.loadOrMake()
			if err != nil {
				return err
			}
			fmt.Fprintf(c.ErrOrStderr(), operatorNext, path, k.Public())
			return printf(c, "%s\n", k.Public())
		},
	}
	flag.add(c)
	return c
}
