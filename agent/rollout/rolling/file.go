package rolling

import (
	"context"
	"fmt"
	"io"
	"os"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/human"
)

// File is a package file with its signature. The gateway verifies the signature, since it has the public key.
type File struct {
	api.Package
	Path      string
	Size      int64           // in bytes
	Signature string          // valid for any gateway; "" for a downgrade
	Signer    *upgrade.Signer // for a downgrade, which needs a separate signature for each gateway
}

// ReadFile reads a package file and checks that it is complete. The caller must then set Signature or Signer.
// It returns [upgrade.ErrNotPackage] for any other kind of file.
func ReadFile(path string) (*File, error) {
	p, err := upgrade.ReadPackage(path)
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	return &File{Package: p, Path: path, Size: info.Size()}, nil
}

// String returns the file's name, version, architecture and size.
func (u *File) String() string {
	return fmt.Sprintf("%s: version %s for %s, %s", u.Path, u.Version, u.Architecture, human.Bytes(u.Size))
}

// send uploads the file to a gateway, copying the bytes it sends to meter. installed is the gateway's current
// package.
func (u *File) send(ctx context.Context, client *api.Client, installed api.Package, meter io.Writer) (err error) {
	signature := u.Signature
	if u.Signer != nil {
		if signature, err = u.Signer.Sign(u.Path, upgrade.DowngradeNamespace(installed.Installation)); err != nil {
			return err
		}
	}
	f, err := os.Open(u.Path)
	if err != nil {
		return err
	}
	defer f.Close()
	return client.SendUpgrade(ctx, io.TeeReader(f, meter), u.Size, signature)
}
