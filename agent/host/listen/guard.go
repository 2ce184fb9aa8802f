package listen

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/agent/host/process"
	"cistern/agent/install/mosquitto"
	"cistern/agent/rollout/upgrade"
	"cistern/bridge/mqtt"
	"cistern/gossip/base/atomicfile"
	"cistern/segstore"
)

// A gateway that is not in use yet never takes a port from another program. Its service is not started again after ErrPortTaken,
// since it would get the port while the other program restarts. At boot it could be the first of the two, so it does not even try
// the port of an enabled Mosquitto, or one that was taken at its last start. A start by an operator tries the latter again.
//
// A gateway in use retries a taken port, since an unattended gateway has no operator to start it again.

// ErrPortTaken is the error if another program has a port of the gateway, or is expected to open it.
var ErrPortTaken = errors.New("the port belongs to another program")

// ErrMosquittoEnabled is the cause of an ErrPortTaken from CheckMosquitto.
var ErrMosquittoEnabled = errors.New("it belongs to the Mosquitto of this computer, which starts at boot")

// takenError is ErrPortTaken for one address.
type takenError struct {
	error
	hostPort string
	isLeft   bool // see LeavesPort
}

func (e *takenError) Unwrap() []error { return []error{e.error, ErrPortTaken} }

// TakenAddress returns the HOST:PORT of an ErrPortTaken, or "" for other errors.
func TakenAddress(err error) string {
	if taken, ok := errors.AsType[*takenError](err); ok {
		return taken.hostPort
	}
	return ""
}

// LeavesPort reports whether err is an ErrPortTaken after which the service must not be started again.
func LeavesPort(err error) bool {
	taken, ok := errors.AsType[*takenError](err)
	return ok && taken.isLeft
}

// MosquittoHint is the cure for a port that the service shares with a Mosquitto.
const MosquittoHint = "to replace the Mosquitto, with its users and retained messages: `sudo cistern import-mosquitto --install`. " +
	"If you don't need it: `sudo systemctl disable --now mosquitto`, and `sudo systemctl restart cistern`. " +
	"To keep it, give the gateway another port, or read it with [[mqtt.source]]: see " + config.PackageDir + "/" + config.MainFile

// CheckMosquitto returns ErrPortTaken if the Mosquitto of this computer starts at boot, and has a port of the configuration. root
// is "/", except in tests.
func CheckMosquitto(root string, c *config.Config) error {
	if !mosquitto.IsEnabled(root) {
		return nil
	}
	theirs := mosquitto.Addresses(filepath.Join(root, mosquitto.ConfigFile))
	for _, a := range Addresses(c) {
		if a.Network != "udp" && mosquitto.Overlaps(theirs, a.HostPort) {
			err := fmt.Errorf("%s is taken: %w", a.HostPort, ErrMosquittoEnabled)
			return &config.StartError{Key: a.Key, Err: &takenError{err, a.HostPort, true}, Hint: MosquittoHint}
		}
	}
	return nil
}

// TakenFile is in the data folder while the gateway leaves its ports to others. After a start that found a port taken, it has the ID
// of that boot, and the address.
const TakenFile = "port-taken"

// Guard calls run, unless the package's service would take a port from another program.
func Guard(c *config.Config, run func() error) error {
	root := os.Getenv(upgrade.RootEnv)
	if root == "" || !process.IsService() {
		return run()
	}
	path := filepath.Join(c.Gateway.Data, TakenFile)
	last, notTaken := os.ReadFile(path)
	if notTaken != nil && isInUse(c) {
		return run()
	}
	if err := CheckMosquitto(root, c); err != nil {
		return err
	}
	_ = os.Remove(path)
	boot := managerBoot(root)
	lastBoot, taken, _ := strings.Cut(string(last), " ")
	all := Addresses(c)
	var err error
	if i := slices.IndexFunc(all, func(a Address) bool { return mosquitto.Overlaps([]string{taken}, a.HostPort) }); i >= 0 && lastBoot != boot {
		err = &config.StartError{Key: all[i].Key, Err: &takenError{fmt.Errorf("%s was taken before this boot, so the service leaves it to the other program", taken), taken, true},
			Hint: "if that program is gone: `sudo systemctl restart cistern`; otherwise write another port there"}
	} else {
		err = run()
	}
	if taken, ok := errors.AsType[*takenError](err); ok {
		taken.isLeft = true
		return errors.Join(err, atomicfile.WriteBytes(path, []byte(boot+" "+taken.hostPort)))
	}
	return err
}

// isInUse reports whether the gateway has run before, and has a site, an uplink or listeners of its operator's choice.
func isInUse(c *config.Config) bool {
	isChosen := func(l mqtt.Listener) bool { return l.Address != config.Default().MQTT.Listeners[0].Address }
	return segstore.Exists(c.Gateway.Data) && (c.IsSite() || c.Uplink.Upstream() != config.UpstreamNone || slices.ContainsFunc(c.MQTT.Listeners, isChosen))
}

// managerBoot returns a word that differs at each boot. A container may see the boot ID of its host, so the word also has the time at
// which systemd made its socket.
func managerBoot(root string) string {
	id, _ := os.ReadFile(filepath.Join(root, "proc/sys/kernel/random/boot_id"))
	made := int64(0)
	if info, err := os.Stat(os.Getenv("NOTIFY_SOCKET")); err == nil {
		made = info.ModTime().UnixNano()
	}
	return fmt.Sprint(strings.TrimSpace(string(id)), "/", made)
}
