package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"cistern/firmware/init/card"
	"cistern/firmware/init/clock"
	"cistern/firmware/init/network"
	"cistern/firmware/init/updaterecord"
	"cistern/firmware/machine"
	"cistern/firmware/slot"
	"cistern/gossip/atomicfile"
)

const (
	agentProgram  = "/bin/cistern"
	fsckProgram   = "/sbin/e2fsck"
	fsckConfig    = "/etc/e2fsck.conf"
	certificates  = "/etc/ssl/certs/ca-certificates.crt"
	releaseFile   = "/etc/cistern/" + slot.ReleaseFile
	publicFile    = "/etc/cistern/" + slot.PublicFile
	dataDir       = "/data"
	agentData     = "/data/cistern"
	initData      = "/data/machine"
	runDir        = "/run/cistern"
	configDir     = runDir + "/etc"
	agentTemp     = runDir + "/tmp"
	logDir        = runDir + "/log"
	agentLog      = logDir + "/agent.log"
	notifySocket  = runDir + "/notify.sock"
	machineSocket = runDir + "/machine.sock"
	configFile    = configDir + "/cistern.toml"
	overlayFile   = configDir + "/gateway.toml"
)

// agentUser is the agent's user and group.
const agentUser = 990

// system is the state of the boot. Each step sets the fields that later steps need.
type system struct {
	options     options
	release     slot.Release
	console     *console
	children    *children
	monitor     *monitor
	device      string // of the card
	config      machine.Config
	hostname    string
	data        dataPartition
	clock       *clock.Syncer
	updater     *updater
	supervisor  *supervisor
	shutdowns   chan shutdown
	clockSynced chan struct{} // has a value when time servers have confirmed the clock

	network atomic.Pointer[network.Settings]
}

func main() {
	if os.Getpid() != 1 {
		fmt.Fprintln(os.Stderr, "init: runs only as the first process of a Cistern image; to try an image: make qemu")
		os.Exit(2)
	}
	// If this process ended, the kernel would panic. So every end restarts the gateway.
	// A slot on trial is then not booted again.
	defer func() {
		if r := recover(); r != nil {
			fmt.Fprintf(os.Stderr, "cistern: this is a bug in init, please report it: %v\n%s", r, debug.Stack())
		}
		unix.Sync()
		_ = unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART)
	}()
	s := &system{shutdowns: make(chan shutdown, 1), clockSynced: make(chan struct{}, 1)}
	s.clock = clock.New(func(f string, a ...any) { s.console.logf(f, a...) }, func() { signalOnce(s.clockSynced) })
	failed := s.prepare()
	if err := s.boot(errors.Join(failed...)); err != nil {
		s.handleBootFailure(err)
	}
}

// prepare mounts the kernel's file systems, reads the options, and starts the console
// and the watchdog. It always does all of this, and returns the errors.
func (s *system) prepare() (failed []error) {
	failed = append(failed, mountAll()...)
	s.console = newConsole(os.Stderr) // the kernel has opened /dev/console as standard error
	text, err := os.ReadFile(releaseFile)
	if err == nil {
		s.release, err = slot.ParseRelease(text)
	}
	if err != nil {
		failed = append(failed, err)
	}
	cmdline, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		failed = append(failed, err)
	}
	var invalid []error
	s.options, invalid = parseOptions(string(cmdline))
	s.console.logf("%s (%.12s) for %s", s.release.Version, s.release.Commit, s.options.board)
	for _, err := range append(failed, invalid...) {
		s.console.logf("%v", err)
	}
	if err := restrictChildren(); err != nil {
		s.console.logf("%v", err)
	}
	// Some modems drop large packets without a notice.
	if err := os.WriteFile("/proc/sys/net/ipv4/tcp_mtu_probing", []byte("1"), 0); err != nil {
		s.console.logf("%v", err)
	}
	s.children = newChildren()
	s.monitor = newMonitor(s.options.watchdog, s.console.logf)
	return failed
}

// boot does the other steps of the boot, and returns after a shutdown or with the
// reason why the agent can't run. failed is the error of prepare.
func (s *system) boot(failed error) error {
	if failed != nil {
		return fmt.Errorf("this slot's system is damaged: %w", failed)
	}
	s.setEarliestTime(time.Time{})
	device, err := findCard(s.console.logf)
	if err != nil {
		return err
	}
	s.device = device
	disk, err := slot.Open(device)
	if err != nil {
		return err
	}
	s.copyConfig(disk)
	boot, err := detectBoot("/", s.options, disk, s.release)
	if err != nil {
		s.console.logf("slot: %v", err)
	}
	s.console.logf("card: %s, slot %s", device, boot.Slot)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s.startNetwork(ctx) // before the data is mounted: if that fails, the gateway still answers a ping
	s.data, err = s.mountData(disk)
	if err == nil {
		err = makeDataFolders()
	}
	if err != nil {
		return errors.Join(err, trialError(boot))
	}
	if text, err := os.ReadFile(clockFile); err == nil {
		saved, _ := time.Parse(time.RFC3339, strings.TrimSpace(string(text))) // the zero time changes nothing
		s.setEarliestTime(saved)
	}
	s.newUpdater(disk, boot)
	if err := s.serve(ctx); err != nil {
		return errors.Join(err, trialError(boot))
	}
	return nil
}

// errTrial is wrapped by the error of a boot on trial.
var errTrial = errors.New("this slot is on trial")

func trialError(b updaterecord.Boot) error {
	if b.OnTrial() {
		return errTrial
	}
	return nil
}

// copyConfig copies the operator's files to memory, and reads the [machine] table.
func (s *system) copyConfig(disk *slot.File) {
	n, err := card.CopyConfig(disk, configDir, agentUser, agentUser)
	if err != nil {
		s.console.logf("configuration: %v", err)
	}
	s.console.logf("configuration: %d files", n)
	s.config, err = machine.Load(configFile, overlayFile)
	if err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			s.console.logf("configuration: %s; its default is used", line)
		}
	}
	s.hostname = hostname("/", s.config)
	if err := unix.Sethostname([]byte(s.hostname)); err != nil {
		s.console.logf("hostname: %v", err)
	}
	if err := os.WriteFile("/etc/hosts", network.Hosts(s.hostname), 0o644); err != nil {
		s.console.logf("hostname: %v", err)
	}
	s.console.logf("hostname: %s", s.hostname)
}

// setEarliestTime sets the clock to the image's build time or the saved time, if it
// shows an earlier one.
func (s *system) setEarliestTime(saved time.Time) {
	info, err := os.Stat(releaseFile)
	if err != nil {
		return // prepare has logged it
	}
	s.clock.SetEarliest(info.ModTime(), saved)
}

func (s *system) saveTime() error {
	return atomicfile.WriteBytes(clockFile, []byte(time.Now().UTC().Format(time.RFC3339)+"\n"))
}

// startNetwork starts to configure the network and to set the clock, until ctx is done.
func (s *system) startNetwork(ctx context.Context) {
	go s.clock.Run(ctx)
	s.network.Store(&network.Settings{})
	m := &network.Manager{Config: s.config, Hostname: s.hostname, Logf: s.console.logf, OnChange: s.networkChanged}
	go func() {
		for {
			err := m.Run(ctx)
			if ctx.Err() != nil {
				return
			}
			s.console.logf("%v; trying again", err)
			select {
			case <-time.After(5 * time.Second):
			case <-ctx.Done():
			}
		}
	}()
}

func (s *system) networkChanged(n network.Settings) {
	s.network.Store(&n)
	if err := os.WriteFile("/etc/resolv.conf", network.ResolvConf(n), 0o644); err != nil {
		s.console.logf("network: %v", err)
	}
	if n.Address.IsValid() {
		s.clock.SetServers(n.NTP)
	}
}

const (
	reasonInterval = time.Minute // between two lines with the reason why the agent can't run
	// rebootDelay is the time until a reboot that may cure the fault, like a missing card.
	rebootDelay = 5 * time.Minute
	forever     = 100 * 365 * 24 * time.Hour
)

// handleBootFailure reboots at once if the slot is on trial, so that the other slot
// boots. It waits for the operator if the error wraps errNeedsOperator, and otherwise
// reboots after rebootDelay.
func (s *system) handleBootFailure(err error) {
	s.monitor.allow(forever)
	s.console.logf("can't go on: %v", err)
	if errors.Is(err, errTrial) {
		s.shutDown(shutdown{})
		return
	}
	for began := sinceBoot(); ; {
		time.Sleep(reasonInterval)
		s.console.logf("can't go on: %v", err)
		if sinceBoot()-began > rebootDelay && !errors.Is(err, errNeedsOperator) {
			s.shutDown(shutdown{})
			return
		}
	}
}

// grantDevices lets the agent use the board's GPIO lines and LEDs. It is called before
// each start of the agent, since devices may appear late.
func grantDevices() {
	for _, pattern := range []string{"/dev/gpiochip*", "/sys/class/leds/*/brightness", "/sys/class/leds/*/trigger"} {
		names, _ := filepath.Glob(pattern) // the pattern is valid
		for _, name := range names {
			if os.Chown(name, 0, agentUser) == nil {
				_ = os.Chmod(name, 0o660) // the agent reports the devices that it can't use
			}
		}
	}
}
