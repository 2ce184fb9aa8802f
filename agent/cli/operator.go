package cli

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/spf13/cobra"

	"cistern/agent/host/privdrop"
	"cistern/bridge/auth/operator"
)

const operatorHelp = `Operator prints the public half of your operator key, which you use to manage
gateways from your workstation. It creates the key if you have none.

    $ cistern operator

The site key is stored on every gateway, so anyone who steals a disk has it.
That key is not enough to configure other gateways, or to add users.
Those require an operator key, which is not stored on any gateway.

Add the public key to operators in [site] on every gateway, and restart them one
at a time. Each operator has their own key. To revoke one, first run
"cistern user sign" with another key, and then remove the public key.

Commands read the key from ~/.config/cistern/operator.key, from the file in the
environment variable CISTERN_OPERATOR_KEY, or from --operator-key.
`

const operatorNext = `Your operator key is %s
Keep it on this host, and a copy in a safe place, but never on a gateway. Add
its public key to the config of each gateway:

    [site]
    operators = ["%s"]

`

// operatorFlag is the flag for the file with the operator key.
type operatorFlag struct{ file string }

func (f *operatorFlag) add(c *cobra.Command) { globalString(c, "operator-key", &f.file) }

// find returns the path of the key file, and whether the user specified it.
func (f *operatorFlag) find() (path string, named bool) {
	if f.file != "" {
		return f.file, true
	}
	return operator.DefaultPath()
}

// load returns the operator key, or nil if this user has none.
func (f *operatorFlag) load() (*operator.Key, error) {
	path, named := f.find()
	k, err := privdrop.AsRoot(func() (*operator.Key, error) { return operator.Load(path) })
	switch {
	case err == nil:
		return k, nil
	case !named && errors.Is(err, fs.ErrNotExist):
		return nil, nil
	}
	return nil, usageError("`cistern operator` creates a key on your workstation", "%w", err)
}

// loadOrCreate returns the operator key and its path. If there is no key, it creates one.
func (f *operatorFlag) loadOrCreate() (k *operator.Key, path string, err error) {
	path, _ = f.find()
	k, err = operator.LoadOrCreate(path)
	return k, path, err
}

func newOperator() *cobra.Command {
	var flag operatorFlag
	c := &cobra.Command{
		Use:   "operator",
		Short: "print or create your operator key",
		Long:  operatorHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			k, path, err := flag.loadOrCreate()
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
