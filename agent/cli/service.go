package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/listen"
	"cistern/agent/host/process"
	"cistern/agent/install/service"
)

// explainService adds the reason and the next step to the error of a command that can't reach the package's
// gateway, or that has missed it because of a config in the current directory. It returns other errors unchanged.
func (f *gatewayFlags) explainService(err error) error {
	denied := errors.Is(err, fs.ErrPermission) && os.Getuid() != 0
	unreachable := denied || errors.Is(err, api.ErrNotRunning)
	otherGateway := f.data != "" || f.remote.isSet()
	if !unreachable || otherGateway {
		return err
	}
	s := service.ForConfig(f.config)
	if s == nil && f.isConfigImplied && !denied {
		return explainImpliedConfig(err)
	}
	if s == nil || filepath.Base(f.config) != config.MainFile {
		return err
	}
	hint, reason := s.Failure()
	if denied {
		if reason != nil {
			reason = fmt.Errorf("the service does not run: %w\n  %s", reason, hint)
			return &exitError{wrapLines(reason), "`sudo cistern status` shows more", exitNotRunning}
		}
		if s.State(service.Unit).Active == "active" {
			err = errors.New("the service is running, but only responds to root")
		}
		return withHint(err, "run the same command with sudo: `sudo cistern "+strings.Join(os.Args[1:], " ")+"`\nhint: "+remoteHint)
	}
	if reason == nil && s.State(service.Unit).Active == "activating" { // a diagnosis would hold the ports that it is about to open
		return withHint(err, "the service is starting; try again in a few seconds")
	}
	if obstacle := s.Diagnose(); obstacle != nil {
		return &exitError{wrapLines(fmt.Errorf("the service does not run, and %w", asObstacles(obstacle))), "", exitNotRunning}
	}
	switch {
	case reason != nil:
		return &exitError{fmt.Errorf("the service does not run; its last start has failed: %w", reason),
			cmp.Or(hint, "`sudo systemctl restart cistern` tries again; `journalctl -u cistern` shows the log"), exitNotRunning}
	case !s.HasSystemd():
		return &exitError{err, "systemd is not running, so start the gateway by hand: `" + s.ManualStartCommand() + "`", exitNotRunning}
	}
	return err
}

// explainImpliedConfig adds a first hint to an api.ErrNotRunning: the command has used the config in the current
// directory, which the operator may not have meant.
func explainImpliedConfig(err error) error {
	other := "choose another config with --config FILE"
	if _, missing := os.Stat(packagedConfig); missing == nil {
		other = "for the installed gateway add --config " + packagedConfig
	}
	e := classify(err)
	return &exitError{err, "that path is from ./" + config.MainFile + "; " + other + "\nhint: " + e.hint, e.code}
}

// asObstacles returns an error in the form of a list of obstacles.
func asObstacles(err error) error {
	if all, ok := errors.AsType[service.StartErrors](err); ok {
		return errors.New("can't start:" + all.List())
	}
	return errors.New("can't start:\n  " + err.Error())
}

// wrapLines returns an error whose long lines are wrapped, and keep their indentation.
func wrapLines(err error) error {
	var all []string
	for line := range strings.SplitSeq(strings.TrimSpace(err.Error()), "\n") {
		indent := line[:len(line)-len(strings.TrimLeft(line, " "))]
		for _, part := range wrap(line, screenWidth-len("cistern: ")) {
			all = append(all, indent+part)
		}
	}
	return errors.New(strings.Join(all, "\n"))
}

// reportServiceExit reports a gateway's error to systemd, if it runs under systemd. It attaches exitNoRestart if
// only an operator should restart the service. All other errors may clear by themselves, even config errors:
// the file or the host name may become available later during boot.
func reportServiceExit(err error) error {
	var text strings.Builder
	printError(&text, err)
	if err == nil || !process.ReportFailure(strings.TrimSpace(text.String())) || !listen.YieldsPort(err) {
		return err
	}
	return &exitError{err, classify(err).hint, exitNoRestart}
}
