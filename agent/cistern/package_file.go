package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/status"
	"cistern/agent/update"
	"cistern/gossip/human"
)

// updateFile is a package with its signature. The gateway verifies the signature, since it has the public key.
type updateFile struct {
	update.Package
	path      string
	size      int64
	signature string
	downgrade string // an older version that the operator has allowed
}

// read reads a package, and checks that it is complete.
func (f *updateFlags) read(path string) (*updateFile, error) {
	p, err := update.ReadPackage(path)
	if errors.Is(err, update.ErrNotPackage) {
		return nil, withHint(err, "packages have names like cistern_1.3_arm64.deb")
	}
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	signature, err := f.signature(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, usageError("name the key with --update-key, or put "+filepath.Base(path)+update.SignatureSuffix+" beside the package: see `cistern update --help`",
			"%s is not signed: %w", path, err)
	}
	return &updateFile{p, path, info.Size(), signature, f.downgrade}, err
}

// signature signs a package with --update-key. Without that flag it reads the package's signature, or else signs with the key
// beside the site's key.
func (f *updateFlags) signature(path string) (string, error) {
	if f.key != "" {
		return update.Sign(path, f.key)
	}
	if signature, err := update.ReadSignature(path); !errors.Is(err, fs.ErrNotExist) {
		return signature, err
	}
	return update.Sign(path, filepath.Join(filepath.Dir(cmp.Or(f.remote.keyFile, os.Getenv(keyFileEnv))), update.PrivateFile))
}

// downgradeFlag adds the flag that allows an older version.
func downgradeFlag(c *cobra.Command, downgrade *string) {
	c.Flags().StringVar(downgrade, "downgrade", "", "accept this older `VERSION`")
}

// String returns the file's name, version, architecture and size.
func (u *updateFile) String() string {
	return fmt.Sprintf("%s: version %s for %s, %s", u.path, u.Version, u.Architecture, human.Bytes(u.size))
}

// send uploads the file to a gateway. It also writes the bytes that were sent to meter.
func (u *updateFile) send(ctx context.Context, client *status.Client, meter io.Writer) error {
	f, err := os.Open(u.path)
	if err != nil {
		return err
	}
	defer f.Close()
	return client.SendUpdate(ctx, io.TeeReader(f, meter), u.size, u.signature, u.downgrade)
}
