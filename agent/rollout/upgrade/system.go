package upgrade

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/retry"
)

// RootEnv is the environment variable that holds the System. The package's service sets it to "/".
const RootEnv = "CISTERN_PACKAGE_ROOT"

// MaxBytes limits the size of a package, which is held in memory (in /run) until it is installed.
const MaxBytes = 64 << 20

// Paths relative to a System. They must match those in the installer and its units.
const (
	publicPath    = "etc/cistern/" + PublicFile
	receivedPath  = "run/cistern/upgrade.deb"
	requestPath   = "run/cistern/install"
	attemptPath   = "var/lib/cistern-upgrade/last"
	dpkgPath      = "var/lib/dpkg"
	fileListPath  = dpkgPath + "/info/cistern.list" // rewritten by dpkg on every installation
	machineIDPath = "etc/machine-id"
)

// installPollInterval is how often Install checks whether the installer has started.
const installPollInterval = 100 * time.Millisecond

// System is the root directory of a system on which the package is installed.
type System string

func (s System) path(name string) string { return filepath.Join(string(s), name) }

// Installed returns the package that is installed.
func (s System) Installed(ctx context.Context) (p api.Package, err error) {
	out, err := exec.CommandContext(ctx, "dpkg-query", "--admindir", s.path(dpkgPath), "-W", "-f", "${Version} ${Architecture}", "cistern").Output()
	if err == nil {
		_, err = fmt.Sscan(string(out), &p.Version, &p.Architecture)
	}
	if err != nil {
		return p, fmt.Errorf("`dpkg-query -W cistern` failed: %w", err)
	}
	p.Installation = s.installation(p.Version)
	return p, nil
}

// installation returns Package.Installation, or "" if dpkg has no record of the package. The value is derived
// from files that only root can change.
func (s System) installation(version string) string {
	list, err := os.Stat(s.path(fileListPath))
	if err != nil {
		return ""
	}
	machine, _ := os.ReadFile(s.path(machineIDPath)) // distinguishes clones of one image
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %d", machine, version, list.ModTime().UnixNano()))
	return hex.EncodeToString(sum[:16])
}

// Last returns the most recent upgrade attempt, or the zero value if there has been none since the package
// was installed manually.
func (s System) Last() (a api.UpgradeAttempt) {
	text, err := os.ReadFile(s.path(attemptPath))
	lines := strings.SplitN(string(text), "\n", 4)
	if err != nil || len(lines) < 4 {
		return a
	}
	a = api.UpgradeAttempt{ID: lines[0], Version: lines[1], Result: lines[2], Reason: strings.TrimSpace(lines[3])}
	if info, err := os.Stat(s.path(attemptPath)); err == nil {
		a.At = info.ModTime()
	}
	return a
}

// Receive stores a package for Install, if Verify accepts it. Calls must not overlap.
func (s System) Receive(ctx context.Context, file io.Reader, signature string) error {
	if _, err := s.publicKeys(); err != nil { // fail before the upload, which may be slow
		return err
	}
	// atomicfile.Write is not used because it would block all of the agent's other writes during the upload.
	received := s.path(receivedPath)
	f, err := os.Create(received + ".new")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // no effect once renamed
	_, err = io.Copy(f, file)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := s.Verify(ctx, f.Name(), signature); err != nil {
		return err
	}
	return errors.Join(os.Rename(f.Name(), received), atomicfile.WriteBytes(received+SignatureSuffix, []byte(signature)))
}

func (s System) publicKeys() (PublicKeys, error) {
	file := s.path(publicPath)
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("this gateway accepts no upgrades: run `sudo install -m 644 %s /%s/` on it; `cistern upgrade keygen` creates that file",
			PublicFile, path.Dir(publicPath))
	}
	if privdrop.IsRoot() {
		if err := privdrop.CheckRootOnly(file); err != nil {
			return nil, err
		}
	}
	return ReadPublicKeys(file)
}

// Verify returns an error unless a package may replace the installed one. It must be Cistern for this
// architecture and be signed by a key in PublicFile. It must not be older, unless the signature is for a
// downgrade of this particular installation.
//
// Errors include [ErrSignature], those of [ReadPackage], and, when running as root,
// [privdrop.ErrNotRootOnly].
func (s System) Verify(ctx context.Context, file, signature string) error {
	keys, err := s.publicKeys()
	if err != nil {
		return err
	}
	namespace, err := keys.Verify(file, signature)
	if err != nil {
		return err
	}
	next, err := ReadPackage(file)
	if err != nil {
		return err
	}
	installed, err := s.Installed(ctx)
	if err != nil {
		return err
	}
	switch {
	case next.Architecture != installed.Architecture:
		return fmt.Errorf("the package is for %s, and this gateway needs %s", next.Architecture, installed.Architecture)
	case installed.Installation != "" && namespace == DowngradeNamespace(installed.Installation):
		return nil
	case strings.HasPrefix(namespace, downgradePrefix):
		return errors.New("the signature allows a downgrade of another gateway, or of an earlier installation: sign the package again")
	case namespace != Namespace:
		return fmt.Errorf("the signature has the namespace %.80q: sign the package with -n %s", namespace, Namespace)
	case exec.CommandContext(ctx, "dpkg", "--compare-versions", next.Version, "ge", installed.Version).Run() != nil:
		return fmt.Errorf("version %s is older than %s, which is running, and may have bugs that have since been fixed: to install it, add --downgrade %[1]s",
			next.Version, installed.Version)
	}
	return nil
}

// Install asks the installer to install the received package, which must have the given version. It returns
// once the installer has started; see Last for the result. If ctx is canceled first, the request is
// withdrawn.
func (s System) Install(ctx context.Context, version string) error {
	before := s.Last()
	if before.Result == api.AttemptRunning {
		return fmt.Errorf("version %s is still being rolled out", before.Version)
	}
	if p, err := ReadPackage(s.path(receivedPath)); err != nil || p.Version != version {
		return fmt.Errorf("the gateway no longer has the package of version %.80s: it has restarted, or got another one", version)
	}
	if err := atomicfile.WriteBytes(s.path(requestPath), nil); err != nil {
		return err
	}
	for s.Last().ID == before.ID {
		// ctx is also canceled when the installer restarts the gateway.
		if retry.Sleep(ctx, installPollInterval) != nil && s.Last().ID == before.ID {
			_ = os.Remove(s.path(requestPath)) // an error means that the installer has just picked it up
			return errors.New("the installer has not started: the disk may be full; see `systemctl status cistern-upgrade.path cistern-upgrade.service` on the gateway")
		}
	}
	return nil
}
