package cli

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

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/human"
)

// updateFile is a package with its signature. The gateway verifies the signature, since it has the public key.
type updateFile struct {
	upgrade.Package
	path      string
	size      int64
	isForced  bool            // the health check does not compare what flows
	signature string          // for any gateway; "" for a downgrade
	signer    *upgrade.Signer // for a downgrade, which has a signature for each gateway
}

// read reads a package, and checks that it is complete.
func (f *updateFlags) read(path string) (*updateFile, error) {
	p, err := upgrade.ReadPackage(path)
	if errors.Is(err, upgrade.ErrNotPackage) {
		return nil, withHint(err, "packages have names like cistern_1.3_arm64.deb")
	}
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	file := &updateFile{Package: p, path: path, size: info.Size(), isForced: f.force}
	if f.downgrade != "" {
		if f.downgrade != p.Version {
			return nil, usageError("correct the flag, or name another file", "--downgrade names version %s, but %s has %s", f.downgrade, path, p.Version)
		}
		if file.signer, err = f.signer(); err != nil {
			return nil, usageError("name the key with --update-key", "a downgrade is signed for each gateway, so it needs the private key: %w", err)
		}
		return file, nil
	}
	file.signature, err = f.signature(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, usageError("name the key with --update-key, or put "+filepath.Base(path)+upgrade.SignatureSuffix+" beside the package: see `cistern update --help`",
			"%s is not signed: %w", path, err)
	}
	return file, err
}

// signature returns the signature beside a package. With --update-key, or if there is none, it signs the package.
func (f *updateFlags) signature(path string) (string, error) {
	if f.key == "" {
		if signature, err := upgrade.ReadSignature(path); !errors.Is(err, fs.ErrNotExist) {
			return signature, err
		}
	}
	signer, err := f.signer()
	if err != nil {
		return "", err
	}
	return signer.Sign(path, upgrade.Namespace)
}

// signer returns the key in --update-key, or else that beside the site's key.
func (f *updateFlags) signer() (*upgrade.Signer, error) {
	return upgrade.ReadSigner(cmp.Or(f.key, f.remote.besideSiteKey(upgrade.PrivateFile)))
}

// downgradeFlag adds the flag that allows an older version.
func downgradeFlag(c *cobra.Command, downgrade *string) {
	c.Flags().StringVar(downgrade, "downgrade", "", "accept this older `VERSION`")
}

// String returns the file's name, version, architecture and size.
func (u *updateFile) String() string {
	return fmt.Sprintf("%s: version %s for %s, %s", u.path, u.Version, u.Architecture, human.Bytes(u.size))
}

// send uploads the file to a gateway. It also writes the bytes that were sent to meter. installed is the gateway's package.
func (u *updateFile) send(ctx context.Context, client *api.Client, installed upgrade.Package, meter io.Writer) (err error) {
	signature := u.signature
	if u.signer != nil {
		if signature, err = u.signer.Sign(u.path, upgrade.DowngradeNamespace(installed.Installation)); err != nil {
			return err
		}
	}
	f, err := os.Open(u.path)
	if err != nil {
		return err
	}
	defer f.Close()
	return client.SendUpdate(ctx, io.TeeReader(f, meter), u.size, signature)
}
