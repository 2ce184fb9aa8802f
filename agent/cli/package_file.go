package cli

import (
	"cmp"
	"errors"
	"io/fs"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/rollout/rolling"
	"cistern/agent/rollout/upgrade"
)

// read reads a package, and checks that it is complete.
func (f *upgradeFlags) read(path string) (*rolling.File, error) {
	file, err := rolling.ReadFile(path)
	if errors.Is(err, upgrade.ErrNotPackage) {
		return nil, withHint(err, "packages have names like cistern_1.3_arm64.deb")
	}
	if err != nil {
		return nil, err
	}
	if f.downgrade != "" {
		if f.downgrade != file.Version {
			return nil, usageError("correct the flag, or specify another file", "--downgrade names version %s, but %s has %s", f.downgrade, path, file.Version)
		}
		if file.Signer, err = f.signer(); err != nil {
			return nil, usageError("specify the key with --upgrade-key", "a downgrade is signed for each gateway, so it needs the private key: %w", err)
		}
		return file, nil
	}
	file.Signature, err = f.signature(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, usageError("specify the key with --upgrade-key, or put "+filepath.Base(path)+upgrade.SignatureSuffix+" next to the package: see `cistern upgrade --help`",
			"%s is not signed: %w", path, err)
	}
	return file, err
}

// signature returns the signature next to a package. With --upgrade-key, or if there is none, it signs the package.
func (f *upgradeFlags) signature(path string) (string, error) {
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

// signer returns the key in --upgrade-key, or else that next to the site key.
func (f *upgradeFlags) signer() (*upgrade.Signer, error) {
	return upgrade.ReadSigner(cmp.Or(f.key, f.remote.besideSiteKey(upgrade.PrivateFile)))
}

// downgradeFlag adds the flag that allows an older version.
func downgradeFlag(c *cobra.Command, downgrade *string) {
	c.Flags().StringVar(downgrade, "downgrade", "", "accept this older `VERSION`")
}
