package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/agent/install/service"
)

// checkConfig checks a config and prints the result. Unless the config is for another host, it also checks
// whether a gateway could start with it here.
func checkConfig(out io.Writer, file, overlay string, conf config.Config, offline bool) error {
	name := file
	if overlay = cmp.Or(overlay, config.DefaultOverlay(file)); overlay != "" {
		name += " with " + overlay
	}
	if conf.Layers().Site != "" {
		name += " with the site config"
	}
	warnings, err := check.Config(conf)
	if errors.Is(err, fs.ErrPermission) && !offline { // checkStart knows the fix
		if _, errs := checkStart(file, conf); len(errs) > 0 {
			return startError(name, errs)
		}
	}
	if err != nil {
		return usageError("", "%s: %w", name, err)
	}
	running := false
	if !offline {
		var errs []error
		if running, errs = checkStart(file, conf); len(errs) > 0 {
			return startError(name, errs)
		}
		effects, err := check.SideEffects(conf)
		if err != nil {
			effects = []string{"the effect on stored messages is unknown: " + err.Error()}
		}
		warnings = append(warnings, effects...)
		if kind := datadir.InMemory(conf.Gateway.Data); kind != "" {
			warnings = append(warnings, fmt.Sprintf("%s is in memory, on %s: a power cut deletes its records, and the service does not start. %s",
				conf.Gateway.Data, kind, datadir.InMemoryHint))
		}
	}
	if err := writeLine(out, "%s is fine", name); err != nil {
		return err
	}
	if conf.IsSite() && !offline {
		printSiteAddress(out, &conf)
	}
	return printNotes(out, &conf, warnings, running, offline)
}

// checkStart is check.Start for the user that will run the gateway with this file.
func checkStart(file string, c config.Config) (running bool, errs []error) {
	if s := service.ForConfig(file); s != nil {
		return s.Check(c)
	}
	running, errs = check.Start(c)
	return running, append(errs, check.Owner(&c)...)
}

// startError returns one error that lists errs, each with its hint.
func startError(name string, errs []error) error {
	list := name + ": the gateway can't start with this file on this host:"
	for _, one := range errs {
		list += "\n  " + one.Error()
		if hint := classify(one).hint; hint != "" {
			list += "\n    " + strings.Join(wrap(hint, screenWidth-4), "\n    ")
		}
	}
	return withHint(errors.New(list), "if the file is for another host, add --offline")
}

// printNotes prints the warnings of a check, and the things that it can't check.
func printNotes(out io.Writer, c *config.Config, warnings []string, running, offline bool) error {
	var b strings.Builder
	for _, w := range warnings {
		writeLine(&b, "Warning: %s", w)
	}
	if c.MQTTHasUsers() && c.MQTT.PasswordFile == "" && !running {
		writeLine(&b, "Devices need a user. When the gateway runs, `cistern user add NAME` adds one.")
	}
	if running {
		writeLine(&b, "The gateway is running. A reload applies the options marked \"live\"; the others need a restart.")
	}
	var unchecked []string
	if offline && c.Uplink.Upstream() != config.UpstreamNone {
		unchecked = append(unchecked, "the upstream ("+strings.Join(c.Uplink.Addresses(), ", ")+") accepts records")
	}
	for _, b := range c.Bridges {
		unchecked = append(unchecked, "the bridge "+b.Name+" can connect to "+b.URL)
	}
	if c.IsSite() {
		unchecked = append(unchecked, "the gateways of the site can reach each other")
	}
	if len(unchecked) > 0 {
		writeLine(&b, "Not checked: whether %s.", strings.Join(unchecked, ", and whether "))
	}
	_, err := io.WriteString(out, b.String())
	return err
}
