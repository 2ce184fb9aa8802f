package update

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"cistern/gossip/atomicfile"
	"cistern/gossip/retry"
)

// RootEnv is the environment variable with the System. The package's service sets it to "/".
const RootEnv = "CISTERN_PACKAGE_ROOT"

// ErrNoPackage is the error of a gateway that has no System.
var ErrNoPackage = errors.New("this gateway does not run as the service of the Debian package: replace its program or container instead")

// BytesMax limits a package. It waits in memory, in /run.
const BytesMax = 64 << 20

// Paths below a System. The installer and its units have the same ones.
const (
	publicPath   = "etc/cistern/" + PublicFile
	receivedPath = "run/cistern/update.deb"
	orderPath    = "run/cistern/install"
	attemptPath  = "var/lib/cistern-update/last"
	dpkgPath     = "var/lib/dpkg"
)

// orderInterval is the interval at which Install checks whether the installer has begun.
const orderInterval = 100 * time.Millisecond

// Results of an Attempt.
const (
	Trying     = "trying"
	Good       = "good"
	RolledBack = "rolled back" // also if the package was never installed
)

// Attempt is the installer's record of an update.
type Attempt struct {
	ID      string    `json:"id"` // differs for each attempt
	Version string    `json:"version"`
	Result  string    `json:"result"`
	Why     string    `json:"why,omitempty"` // the reason of a rollback
	At      time.Time `json:"at"`            // of the result
}

// System is the root folder of a system on which the package is installed.
type System string

func (s System) path(name string) string { return filepath.Join(string(s), name) }

// Installed returns the package that is installed.
func (s System) Installed(ctx context.Context) (p Package, err error) {
	out, err := exec.CommandContext(ctx, "dpkg-query", "--admindir", s.path(dpkgPath), "-W", "-f", "${Version} ${Architecture}", "cistern").Output()
	if err == nil {
		_, err = fmt.Sscan(string(out), &p.Version, &p.Architecture)
	}
	if err != nil {
		return p, fmt.Errorf("`dpkg-query -W cistern` has failed: %w", err)
	}
	return p, nil
}

// Last returns the last attempt. It is the zero value if there was none since the package was installed by hand.
func (s System) Last() (a Attempt) {
	text, err := os.ReadFile(s.path(attemptPath))
	lines := strings.SplitN(string(text), "\n", 4)
	if err != nil || len(lines) < 4 {
		return a
	}
	a = Attempt{ID: lines[0], Version: lines[1], Result: lines[2], Why: strings.TrimSpace(lines[3])}
	if info, err := os.Stat(s.path(attemptPath)); err == nil {
		a.At = info.ModTime()
	}
	return a
}

// Receive stores a package for Install. It refuses unsigned packages, other architectures, and versions older than the
// installed one. downgrade names an older version that is allowed. Calls must not overlap.
func (s System) Receive(ctx context.Context, file io.Reader, signature, downgrade string) error {
	keys, err := ReadPublicKeys(s.path(publicPath))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("this gateway accepts no updates: copy %s to /%s on it; `cistern update keygen` makes that file", PublicFile, publicPath)
	}
	if err != nil {
		return err
	}
	// Not atomicfile.Write: it would block all other writes of the agent while the file arrives.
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
	if err := keys.Verify(f.Name(), signature); err != nil {
		return err
	}
	if err := s.checkFits(ctx, f.Name(), downgrade); err != nil {
		return err
	}
	return errors.Join(os.Rename(f.Name(), received), atomicfile.WriteBytes(received+SignatureSuffix, []byte(signature+"\n")))
}

// checkFits returns an error if a package may not replace the installed one.
func (s System) checkFits(ctx context.Context, file, downgrade string) error {
	next, err := ReadPackage(file)
	if err != nil {
		return err
	}
	now, err := s.Installed(ctx)
	if err != nil {
		return err
	}
	if next.Architecture != now.Architecture {
		return fmt.Errorf("the package is for %s, and this gateway needs %s", next.Architecture, now.Architecture)
	}
	if downgrade != next.Version && exec.CommandContext(ctx, "dpkg", "--compare-versions", next.Version, "ge", now.Version).Run() != nil {
		return fmt.Errorf("version %s is older than %s, which runs, and may have faults that were corrected since: to install it, add --downgrade %[1]s",
			next.Version, now.Version)
	}
	return nil
}

// Install orders the installation of the received package, which has to have that version. It returns when the installer has
// begun. Last has the result. If ctx ends before, the order is withdrawn.
func (s System) Install(ctx context.Context, version string) error {
	before := s.Last()
	if before.Result == Trying {
		return fmt.Errorf("version %s is still on trial", before.Version)
	}
	if p, err := ReadPackage(s.path(receivedPath)); err != nil || p.Version != version {
		return fmt.Errorf("the gateway no longer has the package of version %.80s: it has restarted, or got another one", version)
	}
	if err := atomicfile.WriteBytes(s.path(orderPath), nil); err != nil {
		return err
	}
	for s.Last().ID == before.ID {
		// ctx also ends when the installer restarts the gateway.
		if retry.Sleep(ctx, orderInterval) != nil && s.Last().ID == before.ID {
			_ = os.Remove(s.path(orderPath)) // an error means that the installer has just taken it
			return errors.New("the installer has not begun: the card may be full; see `systemctl status cistern-update.path cistern-update.service` on the gateway")
		}
	}
	return nil
}
